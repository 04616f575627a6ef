use super::*;
use crate::command_line;

/// Every command with its required arguments.
const COMMANDS: &[(Kind, &str)] = &[
    (
        Kind::Client,
        "topics list|topics describe t|topics create t|topics delete t|topics alter t|produce t|consume t|top|groups list|\
         topics restore t|topics purge t|\
         groups describe g|groups reset g --to end|groups delete g|configs describe broker|configs set broker a=1|\
         configs reset broker a|acls list|acls allow User:a read cluster|acls deny User:a read cluster|\
         acls remove User:a read cluster|users list|users add a|users set a|users delete a|quotas list|quotas set --user a produce=1MiB|\
         quotas reset --user a produce|reassign list|reassign move t --to 1|reassign cancel t|transactions list|\
         transactions describe x|log dirs|log sizes|log trim t --before end|explain|explain group g|explain partition t|\
         explain broker 1|explain disk|explain memory|explain zones|explain retention t|explain client c|explain clients|\
         schemas list|schemas get s|schemas register s f|schemas check s f|schemas diff s|schemas delete s|schemas import u|\
         brokers|brokers replace 1 --with 2|brokers remove 1|elect preferred|elect unclean|voters list|voters add 1|voters remove 1|\
         topics truncate t|schemas take-over|retention status|retention resume|upgrade finish|backup status|backup now|rotate-secret",
    ),
    (
        Kind::RunningNode,
        "join-token|link create l --from a:1|link status|link access l|link delete l|link promote l|link reverse l|\
         health|status|bucket status|bucket take-over|balance|drain 1|log verify|log skip --topic t --partition 0|\
         tables list|tables describe t|tables take-over t|tables drop t",
    ),
    (
        Kind::LocalNode,
        "run|config|check node.toml|standalone|import --from d|restore|log adopt",
    ),
    (Kind::StartCluster, "cluster"),
    (
        Kind::StartedCluster,
        "cluster kill 1|cluster restart 1|cluster status",
    ),
    (
        Kind::NoCluster,
        "init|join h|as-owner-of d|kubernetes-secret --server s --account d n|install-tools d|completions bash|man-pages d",
    ),
];

fn commands() -> impl Iterator<Item = (Kind, &'static str)> {
    let kinds = COMMANDS.iter();
    kinds.flat_map(|(kind, lines)| lines.split('|').map(|line| (*kind, line)))
}

struct Fixture {
    context: Option<&'static str>,
}

const NO_CONTEXT: Fixture = Fixture { context: None };
const USUAL: Fixture = Fixture {
    context: Some("usual"),
};

impl Inputs for Fixture {
    fn variable(&self, name: &str) -> Option<String> {
        match name {
            "HOME" => Some("/home".to_owned()),
            CONTEXT_VARIABLE => self.context.map(str::to_owned),
            _ => None,
        }
    }

    fn exists(&self, file: &Path) -> bool {
        !file.ends_with("absent.properties") && !file.starts_with("/absent")
    }

    fn is_this_machine(&self, host: &str) -> bool {
        host == "here" || host.starts_with("127.")
    }

    fn client_properties(&self, file: &Path) -> Result<Properties> {
        let text = match file.file_stem().unwrap().to_str().unwrap() {
            "usual" => "bootstrap.servers=usual:1",
            "staging" => "bootstrap.servers=staging:1 schema.registry.url=x ssl.crl.location=y",
            "meta" => "cluster.id=stored",
            "login" => "security.protocol=SSL",
            "nameless" => "client.id=a",
            "singular" => "bootstrap.server=staging:1 security.protocol=SSL",
            "shouted" => "BOOTSTRAP_SERVERS=staging:1",
            "spring" => "spring.kafka.bootstrap-servers=staging:1 security.protocol=SSL",
            "typo" => "bootstrap.servers=staging:1 secuirty.protocol=SSL",
            "garbled" => "boostrap.url=staging:1 security.protocol=SSL",
            "tuned" => "bootstrap.resolve.timeout.ms=1 log.queue=true message.max.bytes=1000",
            "server" => "listeners=PLAINTEXT://staging:1 log.dirs=/data",
            "voter" => "ensemble.bootstrap.servers=staging:1",
            other => panic!("{other}"),
        };
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        Ok(pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).collect())
    }

    fn node_config(&self, file: Option<&Path>, set: &[String]) -> Result<BrokerConfig> {
        let dir = tempfile::tempdir().unwrap();
        let file = file.map(|name| {
            let text = match name.to_str().unwrap() {
                "node.toml" => "http.listen = \"node:1\"",
                "remote.properties" => "listeners=PLAINTEXT://staging:1",
                "local.properties" => "listeners=PLAINTEXT://here:1",
                "loopback.properties" => "http.listen=localhost:1",
                "any.properties" => "listeners=PLAINTEXT://:1",
                _ => "bootstrap.servers=staging:1",
            };
            std::fs::write(dir.path().join(name), text).unwrap();
            dir.path().join(name)
        });
        Ok(dohle_base::config::load(file.as_deref(), set)?)
    }
}

fn invocation(line: &str) -> Result<Invocation> {
    let words = std::iter::once("dohle").chain(line.split_whitespace());
    let parsed = command_line::parse(words).map_err(|error| anyhow!("{:?}", error.kind()));
    Ok(parsed?.1)
}

/// The target in a few words, or the error.
fn outcome(line: &str, inputs: &dyn Inputs) -> String {
    match invocation(line).and_then(|invocation| decide(&invocation, inputs)) {
        Ok(Target::Cluster(cluster)) => cluster.servers,
        Ok(Target::BrokerOf(cluster)) => format!("a broker of {}", cluster.servers),
        Ok(Target::RunningNode(config)) => config.http_listen.clone(),
        Ok(Target::LocalNode { file, set }) => {
            format!("local {} {set:?}", file.unwrap_or_default().display())
        }
        Ok(Target::LocalCluster { set }) => format!("dir {set:?}"),
        Ok(Target::Nothing) => "nothing".to_owned(),
        Err(error) => format!("error: {error}"),
    }
}

#[test]
fn the_table_has_every_command() {
    let listed: Vec<String> = commands()
        .map(|(kind, line)| {
            let invocation = invocation(line).unwrap();
            assert_eq!(invocation.kind, kind, "{line}");
            invocation.command
        })
        .collect();
    for command in command_line::definition().get_subcommands() {
        let name = command.get_name();
        let subcommands = command.get_subcommands();
        let own = (!command.is_subcommand_required_set()).then(|| name.to_owned());
        let names = subcommands.map(|subcommand| format!("{name} {}", subcommand.get_name()));
        for name in names.chain(own) {
            assert!(listed.contains(&name), "add `{name}` to COMMANDS");
        }
    }
    for name in DESTRUCTIVE {
        assert!(listed.iter().any(|listed| listed == name), "{name}");
    }
}

#[test]
fn every_command_follows_a_selector_or_rejects_it() {
    const NO: &str = "error";
    // The columns follow the order of `Kind`. Each outcome must contain its cell.
    #[rustfmt::skip]
    let table = [
        ("{}", &NO_CONTEXT, ["localhost:9092", "localhost:9404", "local", "dir", "dir", "nothing"]),
        ("{}", &USUAL, ["usual:1", "a broker of usual:1", "local", "dir", "dir", "nothing"]),
        ("--config node.toml {}", &USUAL, [NO, "node:1", "local node.toml", NO, NO, NO]),
        ("node.toml {}", &USUAL, [NO, "node:1", "local node.toml", NO, NO, NO]),
        ("--set http.listen=b:1 {}", &USUAL, [NO, "b:1", "=b:1", "=b:1", NO, NO]),
        ("{} --set http.listen=b:1", &USUAL, [NO, "b:1", "=b:1", "=b:1", NO, NO]),
        ("{} --bootstrap-server b:1", &USUAL, ["b:1", "a broker of b:1", NO, NO, NO, NO]),
        ("{} -b b:1", &USUAL, ["b:1", "a broker of b:1", NO, NO, NO, NO]),
        ("-b b:1 {}", &USUAL, [NO; 6]),
        ("{} --context staging", &USUAL, ["staging:1", "a broker of staging:1", NO, NO, NO, NO]),
        ("{} --command-config staging", &USUAL, ["staging:1", "a broker of staging:1", NO, NO, NO, NO]),
        ("--context staging {}", &USUAL, [NO; 6]),
        ("--config node.toml {} --context staging", &USUAL, [NO; 6]),
        ("--set http.listen=b:1 {} -b b:1", &USUAL, [NO; 6]),
        ("--bootstrap-server b:1 {}", &USUAL, [NO; 6]),
    ];
    for (kind, command) in commands() {
        for (pattern, inputs, expected) in table {
            // These commands have their own `--set`, which adds an option to the new node's file.
            if ["init", "join h"].contains(&command) && pattern.starts_with("{} --set") {
                continue;
            }
            let (line, expected) = (pattern.replace("{}", command), expected[kind as usize]);
            let is_about_one_node = ABOUT_ONE_NODE.iter().any(|name| command.starts_with(name));
            let expected = match pattern {
                "{}" if is_about_one_node && inputs.context.is_some() => NO,
                // The file describes the link's source cluster.
                "{} --command-config staging" if command.starts_with("link create") => "usual:1",
                _ => expected,
            };
            let outcome = outcome(&line, inputs);
            assert!(
                outcome.contains(expected) && outcome.starts_with(NO) == (expected == NO),
                "{line}: {outcome}"
            );
        }
    }
}

/// The variables of a container that runs a node.
struct Container(&'static str, &'static str);

impl Inputs for Container {
    fn variable(&self, name: &str) -> Option<String> {
        USUAL.variable(name)
    }

    fn exists(&self, file: &Path) -> bool {
        USUAL.exists(file)
    }

    fn is_this_machine(&self, host: &str) -> bool {
        USUAL.is_this_machine(host)
    }

    fn client_properties(&self, file: &Path) -> Result<Properties> {
        USUAL.client_properties(file)
    }

    fn node_config(&self, file: Option<&Path>, set: &[String]) -> Result<BrokerConfig> {
        let mut config = USUAL.node_config(file, set)?;
        config.set_static(self.0, self.1, Origin::Environment)?;
        Ok(config)
    }
}

#[test]
fn the_default_context_does_not_redirect_a_command_in_the_container_of_a_node() {
    for (_, command) in commands().filter(|(kind, _)| *kind == Kind::RunningNode) {
        for (container, expected) in [
            (Container("http.listen", "localhost:1"), "localhost:1"),
            (Container("log.dirs", "/data"), "localhost:9404"),
            (Container("node.id", "2"), "error: "),
        ] {
            let found = outcome(command, &container);
            assert!(found.starts_with(expected), "{command}: {found}");
            let found = outcome(&format!("{command} --context staging"), &container);
            assert!(
                found.ends_with("a broker of staging:1"),
                "{command}: {found}"
            );
        }
    }
}

#[test]
fn aliases_resolve_to_the_full_command() {
    for (line, command) in [
        ("topic ls", "topics list"),
        ("topic rm t", "topics delete"),
        ("topics empty t -y", "topics truncate"),
        ("group rm g", "groups delete"),
        ("acl rm User:a read cluster", "acls remove"),
        ("broker ls", "brokers"),
    ] {
        assert_eq!(invocation(line).unwrap().command, command);
    }
}

#[test]
fn contradictions_and_misspellings_are_errors() {
    #[rustfmt::skip]
    let table = [
        ("--config a status --config node.toml", "specified twice"),
        ("check a --config b", "specified twice"),
        ("explain --context usual disk --context staging", "specified twice"),
        ("explain --context usual disk --command-config staging", "cannot be combined"),
        ("status --broker 1 node.toml", "needs a cluster"),
        ("log verify --offline --context staging", "does not use --offline"),
        ("drain 1 --set http.tls=true", "does not use DOHLE_CONTEXT"),
        ("cluster --port 1 kill 1", "does not use --port"),
        ("drain 1 client.properties", "does not use the client properties"),
        ("topics list --context absent", "absent.properties does not exist"),
        ("topics list --context nameless", "bootstrap.servers is not set"),
        ("topics list --context singular", "bootstrap.server: unknown option (did you mean bootstrap.servers?)"),
        ("topics list --context shouted", "did you mean bootstrap.servers?"),
        ("topics list --context spring", "did you mean bootstrap.servers?"),
        ("topics list --context typo", "did you mean security.protocol?"),
        ("topics list --command-config singular", "did you mean bootstrap.servers?"),
        ("topics list --command-config login", "replaces DOHLE_CONTEXT=usual"),
        ("topics list --context login", "bootstrap.servers is not set"),
        ("topics list --context garbled", "did you mean bootstrap.servers?"),
        ("topics list --command-config garbled", "did you mean bootstrap.servers?"),
        ("topics delete t --command-config server", "a node's configuration (it sets listeners)"),
        ("topics delete t --command-config voter", "a node's configuration"),
        ("--config remote.properties drain 1", "listeners are on staging"),
        ("log verify remote.properties", "add --offline"),
        ("log skip --topic t --partition 0 remote.properties", "Only a running broker"),
        ("link delete l remote.properties", "listeners are on staging"),
        ("--set listeners=PLAINTEXT://127.0.0.2:1 balance --pause", "listeners are on 127.0.0.2"),
        ("--set bootstrap.servers=staging:1 balance --resume", "does not use --set bootstrap.servers"),
    ];
    for (line, expected) in table {
        let outcome = outcome(line, &USUAL);
        assert!(outcome.contains(expected), "{line}: {outcome}");
    }
}

#[test]
fn unambiguous_combinations_are_accepted() {
    #[rustfmt::skip]
    let table = [
        ("topics list --context login --bootstrap-server b:1", "b:1"),
        ("topics list --command-config login", "localhost:9092"),
        ("topics list --command-config tuned", "localhost:9092"),
        ("topics list --command-config server --bootstrap-server b:1", "b:1"),
        ("drain 1 local.properties", "localhost:9404"),
        ("log verify --offline remote.properties", "localhost:9404"),
        ("drain 1 any.properties", "localhost:9404"),
        ("drain 1 --set listeners=PLAINTEXT://127.0.0.1:1", "localhost:9404"),
        ("drain 1 remote.properties --set http.listen=b:2", "b:2"),
        ("topics list --command-config nameless", "localhost:9092"),
        ("topics list --command-config typo", "staging:1"),
        ("topics list --context staging --bootstrap-server b:1", "b:1"),
        ("topics create t --config a=1", "localhost:9092"),
        ("explain --context staging disk", "staging:1"),
        ("brokers -b b:1 replace 2 --with 4", "b:1"),
        ("--config node.toml status node.toml", "node:1"),
        ("link create l --from a:1 --command-config x node.toml", "node:1"),
        ("--set a=1 config --set b=2", "local  [\"a=1\", \"b=2\"]"),
        ("a.properties --override a=1", "local a.properties [\"a=1\"]"),
    ];
    for (line, expected) in table {
        assert_eq!(outcome(line, &NO_CONTEXT), expected, "{line}");
    }
}

#[test]
fn a_wildcard_address_selects_only_a_node_on_this_machine() {
    const NAT: &str = "any.properties --set advertised.listeners=PLAINTEXT://public:1";
    const ALIAS: &str = "--set listeners=PLAINTEXT://127.0.0.2:1";
    let table = [
        ("remote.properties", "--set log.dirs=/data", Some("staging")),
        ("local.properties", "--set log.dirs=/absent", None),
        ("any.properties", "--set log.dirs=/absent", None),
        (NAT, "--set log.dirs=/absent", Some("public")),
        (NAT, "--set log.dirs=/data", None),
        (ALIAS, "", Some("127.0.0.2")),
        (ALIAS, "--set log.dirs=/absent", Some("127.0.0.2")),
        (ALIAS, "--set log.dirs=/data", None),
    ];
    for address in [":9404", "0.0.0.0:9404", "[::]:9404"] {
        for (node, log_dirs, host) in table {
            let line = format!("drain 1 {node} {log_dirs} --set http.listen={address}");
            let found = outcome(&line, &NO_CONTEXT);
            match host {
                Some(host) => assert!(
                    found.contains(&format!("a node on {host}:")),
                    "{line}: {found}"
                ),
                None => assert_eq!(found, address, "{line}"),
            }
        }
    }
}

#[test]
fn destructive_commands_name_their_target() {
    let announcement = |line| {
        let invocation = invocation(line).unwrap();
        let target = decide(&invocation, &USUAL).unwrap();
        target.announcement(&invocation)
    };
    assert_eq!(
        announcement("topic delete t").unwrap(),
        "using the cluster at usual:1 (DOHLE_CONTEXT=usual)"
    );
    assert_eq!(
        announcement("drain 1 --context staging").unwrap(),
        "using the cluster at staging:1 (context staging)"
    );
    assert_eq!(
        announcement("drain 1 node.toml").unwrap(),
        "using the cluster of the node at node:1 (http.listen)"
    );
    assert_eq!(
        announcement("drain 1 --set http.listen=:9404").unwrap(),
        "using the cluster of the node at localhost:9404 (http.listen)"
    );
    for (line, expected) in [
        ("topics list", false),
        ("acls allow User:a read cluster", true),
        ("users set a", true),
        ("quotas set --user a produce=1MiB", true),
        ("tables list node.toml", false),
        ("tables drop t node.toml", true),
        ("tables take-over t node.toml", true),
        ("bucket status node.toml", false),
        ("bucket take-over node.toml", true),
        ("link delete l node.toml", true),
        ("link promote l node.toml", true),
        ("link reverse l node.toml", true),
        ("balance node.toml", false),
        ("balance --pause node.toml", true),
        ("balance --resume node.toml", true),
        ("link access l node.toml", false),
        ("link access l --apply node.toml", true),
    ] {
        assert_eq!(announcement(line).is_some(), expected, "{line}");
    }
}

#[test]
fn a_local_address_from_a_file_needs_confirmation() {
    for (line, expected) in [
        ("drain 1 loopback.properties", true),
        ("drain 1 any.properties", true),
        ("drain 1 node.toml", false),
        (
            "drain 1 any.properties --set http.listen=localhost:2",
            false,
        ),
        ("drain 1", false),
    ] {
        let invocation = invocation(line).unwrap();
        let Ok(Target::RunningNode(config)) = decide(&invocation, &NO_CONTEXT) else {
            panic!("{line}");
        };
        assert_eq!(
            confirmation::is_needed(&invocation, &config),
            expected,
            "{line}"
        );
    }
}

#[test]
fn a_node_of_another_cluster_is_rejected() {
    const ID: &str = "yjmAv6SwTCi49u0L3sy9dw";
    let configured = format!("cluster.id={ID}");
    for (option, cluster_id, is_accepted) in [
        (configured.as_str(), Some(ID), true),
        (configured.as_str(), Some("other"), false),
        (configured.as_str(), None, true),
        ("log.dirs=data", Some("stored"), true),
        ("log.dirs=data", Some("other"), false),
        ("log.dirs=/data", Some("other"), true),
    ] {
        let config = dohle_base::config::load(None, &[option.to_owned()]).unwrap();
        let node = confirmation::RespondingNode {
            cluster_id: cluster_id.map(str::to_owned),
            identity: Some(dohle_net::node_identity::of(&config)),
        };
        let outcome = confirmation::check(&config, &node, &NO_CONTEXT);
        assert_eq!(outcome.is_ok(), is_accepted, "{option}: {outcome:?}");
    }
}

#[test]
fn an_overridden_cluster_id_is_not_compared_and_a_mismatch_names_its_origin() {
    use dohle_base::config::{BrokerConfig, Origin};
    const IN_FILE: &str = "AAAAAAAAAAAAAAAAAAAAAg";
    const OVERRIDE: &str = "BBBBBBBBBBBBBBBBBBBBBg";
    let with = |config: &BrokerConfig, name: &str, value: &str, origin: Origin| {
        let mut config = config.clone();
        config.set_static(name, value, origin).unwrap();
        config
    };
    let file = with(&BrokerConfig::default(), "node.id", "1", Origin::File);
    let file = with(&file, "cluster.id", IN_FILE, Origin::File);
    let running = with(&file, "cluster.id", OVERRIDE, Origin::CommandLine);
    let node = confirmation::RespondingNode {
        cluster_id: Some(OVERRIDE.to_owned()),
        identity: Some(dohle_net::node_identity::of(&running)),
    };
    confirmation::check(&file, &node, &NO_CONTEXT).unwrap();
    for (origin, expected) in [
        (Origin::File, "2 in the file"),
        (Origin::Environment, "2 in the environment"),
        (Origin::CommandLine, "2 on the command line"),
    ] {
        let config = with(&file, "node.id", "2", origin);
        let error = confirmation::check(&config, &node, &NO_CONTEXT)
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn usage_errors_give_the_next_step_and_no_password() {
    for (line, expected) in [
        ("dohle --context a topics list", "--context goes after"),
        ("dohle config --bootstrap-server=a:1", "--config FILE"),
        ("dohle users set bob hunter2", "DOHLE_PASSWORD"),
        ("dohle users set bob -phunter2", "DOHLE_PASSWORD"),
        ("dohle users set bob --password hunter2", "DOHLE_PASSWORD"),
        (
            "dohle topics alter t --config a.password=a hunter2",
            "quotation marks",
        ),
    ] {
        let error = command_line::parse(line.split(' '))
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
        assert!(
            !error.contains("hunter2") && !error.contains("as a value"),
            "{error}"
        );
    }
}

#[test]
fn the_error_about_a_silent_node_names_the_command_that_it_answers() {
    let error = anyhow!(dohle_client::ClientError::Silent {
        address: "a:1".to_owned(),
        within: std::time::Duration::from_secs(30),
    });
    let advice = advice::after_failure(&invocation("explain -b a:1").unwrap(), &error, &USUAL);
    assert!(advice.unwrap().contains("`dohle status FILE`"));
}
