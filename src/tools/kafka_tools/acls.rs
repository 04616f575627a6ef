//! `kafka-acls`: lists, adds and removes ACLs.

use std::collections::{BTreeMap, BTreeSet};

use dohle_base::cold::CollectMap;
use dohle_client::{Client, Refusal};
use dohle_command::admin::acl_bindings::{
    self, ALLOW, ANY, Binding, DENY, Entry, Filter, LITERAL, MATCH, PREFIXED, Pattern,
};
use dohle_command::terminal::println_line;
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};

use super::flags::{Arity, ToolArgs};
use super::{ToolExit, client, joined, run_async};

pub const FLAGS: &[(&str, Arity)] = &[
    ("bootstrap-server", Arity::Value),
    ("bootstrap-controller", Arity::Value),
    ("command-config", Arity::OptionalValue),
    ("add", Arity::Nothing),
    ("remove", Arity::Nothing),
    ("list", Arity::Nothing),
    ("topic", Arity::Value),
    ("group", Arity::Value),
    ("cluster", Arity::Nothing),
    ("transactional-id", Arity::Value),
    ("delegation-token", Arity::Value),
    ("user-principal", Arity::Value),
    ("resource-pattern-type", Arity::Value),
    ("operation", Arity::Value),
    ("allow-principal", Arity::Value),
    ("deny-principal", Arity::Value),
    ("allow-host", Arity::Value),
    ("deny-host", Arity::Value),
    ("principal", Arity::OptionalValue),
    ("producer", Arity::Nothing),
    ("consumer", Arity::Nothing),
    ("idempotent", Arity::Nothing),
    ("force", Arity::Nothing),
];

/// The resource types that have their own option.
const NAMED: [(&str, ResourceType); 5] = [
    ("topic", ResourceType::Topic),
    ("group", ResourceType::Group),
    ("transactional-id", ResourceType::TransactionalId),
    ("delegation-token", ResourceType::DelegationToken),
    ("user-principal", ResourceType::User),
];

const PATTERNS: [(&str, i8); 4] = [
    ("ANY", ANY),
    ("MATCH", MATCH),
    ("LITERAL", LITERAL),
    ("PREFIXED", PREFIXED),
];

/// The entries to add to or remove from each resource.
type AclsByResource = BTreeMap<Pattern, BTreeSet<Entry>>;

pub fn run(args: &ToolArgs) -> Result<(), ToolExit> {
    check(args)?;
    let client = client(args)?;
    let done = run_async(async {
        match ["add", "remove"].map(|action| args.has(action)) {
            [true, _] => add(&client, args).await,
            [_, true] => remove(&client, args).await,
            _ => list(&client, args).await,
        }
    });
    done.map_err(|ended| match ended.is_usage() || ended.is_reported() {
        true => ended,
        // Print to standard output, as Kafka's tool does.
        false => {
            println_line(&format!(
                "Error while executing ACL command: {}",
                ended.message
            ));
            ToolExit::quietly(1)
        }
    })
}

fn check(args: &ToolArgs) -> Result<(), ToolExit> {
    let has = |name| args.has(name);
    let servers = ["bootstrap-server", "bootstrap-controller"].map(has);
    let scope_of_consumer = has("topic")
        && has("group")
        && (has("producer") || !(has("cluster") || has("transactional-id")));
    let actions = ["add", "remove", "list"].map(has);
    let faults = [
        (
            servers == [true, true],
            "Only one of --bootstrap-server or --bootstrap-controller must be specified",
        ),
        (
            servers == [false, false],
            "One of --bootstrap-server or --bootstrap-controller must be specified",
        ),
        (
            actions.iter().filter(|is_set| **is_set).count() != 1,
            "Command must include exactly one action: --list, --add, --remove. ",
        ),
        (
            has("principal") && !has("list"),
            "The --principal option is only available if --list is set",
        ),
        (
            has("producer") && !has("topic"),
            "With --producer you must specify a --topic",
        ),
        (
            has("idempotent") && !has("producer"),
            "The --idempotent option is only available if --producer is set",
        ),
        (
            has("consumer") && !scope_of_consumer,
            "With --consumer you must specify a --topic and a --group and no --cluster or --transactional-id option should be specified.",
        ),
    ];
    if let Some((_, message)) = faults.iter().find(|(is_fault, _)| *is_fault) {
        return Err(ToolExit::usage(*message));
    }
    let of_entries = ["producer", "consumer", "allow-host", "allow-principal"];
    args.check_exclusive("list", &of_entries)?;
    args.check_exclusive("list", &["deny-host", "deny-principal"])?;
    for role in ["producer", "consumer"] {
        args.check_exclusive(role, &["operation", "deny-principal", "deny-host"])?;
    }
    Ok(())
}

fn pattern_type(args: &ToolArgs) -> Result<i8, ToolExit> {
    let Some(wanted) = args.text("resource-pattern-type") else {
        return Ok(LITERAL);
    };
    let mut all = PATTERNS.iter();
    let found = all.find(|(name, _)| name.eq_ignore_ascii_case(wanted));
    let wrong = || {
        ToolExit::usage(format!(
            "Cannot parse argument '{wanted}' of option resource-pattern-type"
        ))
    };
    found.map(|(_, code)| *code).ok_or_else(wrong)
}

fn pattern(kind: ResourceType, name: &str, pattern: i8) -> Pattern {
    Pattern {
        kind: kind.code(),
        name: name.trim().to_owned(),
        pattern,
    }
}

fn resources(args: &ToolArgs) -> Result<BTreeSet<Pattern>, ToolExit> {
    let code = pattern_type(args)?;
    let named = NAMED.iter().flat_map(|(option, kind)| {
        let names = args.all(option).iter();
        names.map(|name| pattern(*kind, name, code))
    });
    let mut found: BTreeSet<Pattern> = named.collect_set();
    if code == LITERAL && (args.has("cluster") || args.has("idempotent")) {
        found.insert(pattern(ResourceType::Cluster, CLUSTER, LITERAL));
    }
    Ok(found)
}

fn principals(args: &ToolArgs, option: &str) -> Result<Vec<String>, ToolExit> {
    let names = args.all(option).iter().map(|name| name.trim());
    let names = names.map(|name| match name.split_once(':') {
        Some(_) => Ok(name.to_owned()),
        None => Err(ToolExit::failed(format!(
            "expected a string in format principalType:principalName but got {name}"
        ))),
    });
    names.collect()
}

/// One entry for each allowed or denied principal, operation and host.
fn entries(args: &ToolArgs, operations: &[Operation]) -> Result<BTreeSet<Entry>, ToolExit> {
    let mut entries = BTreeSet::new();
    for (word, permission) in [("allow", ALLOW), ("deny", DENY)] {
        let hosts = args.all(&format!("{word}-host")).iter();
        let mut hosts: Vec<&str> = hosts.map(|host| host.trim()).collect();
        if hosts.is_empty() {
            hosts.push("*");
        }
        for principal in principals(args, &format!("{word}-principal"))? {
            for operation in operations {
                entries.extend(hosts.iter().map(|host| Entry {
                    principal: principal.clone(),
                    host: (*host).to_owned(),
                    operation: operation.code(),
                    permission,
                }));
            }
        }
    }
    Ok(entries)
}

/// Parses an operation name such as `Read` or `DescribeConfigs`, ignoring case.
fn operation(word: &str) -> Option<Operation> {
    let word = word.trim();
    let mut all = (0..=i8::MAX).filter_map(Operation::from_code);
    all.find(|variant| variant.name().replace('_', "").eq_ignore_ascii_case(word))
}

fn wanted(args: &ToolArgs) -> Result<AclsByResource, ToolExit> {
    use Operation::{All, Create, Describe, IdempotentWrite, Read, Write};
    let found = resources(args)?;
    if found.is_empty() {
        return Err(ToolExit::usage(
            "You must provide at least one resource: --topic <topic> or --cluster or --group <group> or --delegation-token <Delegation Token ID>",
        ));
    }
    let mut wanted = AclsByResource::new();
    // The operations that producers and consumers need, by resource type.
    let roles: [(&str, ResourceType, &[Operation]); 5] = [
        ("producer", ResourceType::Topic, &[Write, Describe, Create]),
        (
            "producer",
            ResourceType::TransactionalId,
            &[Write, Describe],
        ),
        ("idempotent", ResourceType::Cluster, &[IdempotentWrite]),
        ("consumer", ResourceType::Topic, &[Read, Describe]),
        ("consumer", ResourceType::Group, &[Read]),
    ];
    if args.has("producer") || args.has("consumer") {
        for (_, kind, operations) in roles.iter().filter(|(role, ..)| args.has(role)) {
            let entries = entries(args, operations)?;
            for resource in found.iter().filter(|resource| resource.kind == kind.code()) {
                let of_resource = wanted.entry(resource.clone()).or_default();
                of_resource.extend(entries.iter().cloned());
            }
        }
        return Ok(wanted);
    }
    let words = args.all("operation").iter();
    let named: Vec<Option<Operation>> = words.map(|word| operation(word)).collect();
    let known: Vec<Operation> = match named.is_empty() {
        true => vec![All],
        false => named.iter().flatten().copied().collect(),
    };
    let entries = entries(args, &known)?;
    for resource in found {
        let kind = ResourceType::from_code(resource.kind);
        let can = kind.map_or(&[][..], ResourceType::operations);
        let fits = |operation: &Operation| *operation == All || can.contains(operation);
        if named.contains(&None) || !known.iter().all(fits) {
            let can = joined(can.iter().chain(&[All]).map(|variant| variant.name()), ", ");
            return Err(ToolExit::usage(format!(
                "ResourceType {} only supports operations [{can}]",
                kind.map_or("UNKNOWN", ResourceType::name)
            )));
        }
        wanted.insert(resource, entries.clone());
    }
    Ok(wanted)
}

fn name_of(pattern: i8) -> &'static str {
    let found = PATTERNS.iter().find(|(_, code)| *code == pattern);
    found.map_or("UNKNOWN", |(name, _)| name)
}

fn shown(resource: &Pattern) -> String {
    let kind = ResourceType::from_code(resource.kind).map_or("UNKNOWN", ResourceType::name);
    let (name, pattern) = (&resource.name, name_of(resource.pattern));
    format!("ResourcePattern(resourceType={kind}, name={name}, patternType={pattern})")
}

fn shown_entry(entry: &Entry) -> String {
    let Entry {
        principal, host, ..
    } = entry;
    let operation = Operation::from_code(entry.operation).map_or("UNKNOWN", Operation::name);
    let permission = if entry.permission == ALLOW {
        "ALLOW"
    } else {
        "DENY"
    };
    format!(
        "(principal={principal}, host={host}, operation={operation}, permissionType={permission})"
    )
}

fn lines<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> String {
    let lines = entries
        .into_iter()
        .map(|entry| format!("\t{}", shown_entry(entry)));
    joined(lines, "\n")
}

async fn add(client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
    let code = pattern_type(args)?;
    if ![LITERAL, PREFIXED].contains(&code) {
        let name = name_of(code);
        return Err(ToolExit::usage(format!(
            "A '--resource-pattern-type' value of '{name}' is not valid when adding acls."
        )));
    }
    let wanted = wanted(args)?;
    if wanted.values().any(BTreeSet::is_empty) {
        return Err(ToolExit::usage(
            "You must specify one of: --allow-principal, --deny-principal when trying to add ACLs.",
        ));
    }
    for (resource, entries) in wanted {
        let existing =
            acl_bindings::described(client, &Filter::of_resource(resource.clone())).await?;
        let existing: BTreeSet<Entry> = existing.into_iter().map(|(_, entry)| entry).collect_set();
        for entry in entries.intersection(&existing) {
            let (resource, entry) = (shown(&resource), shown_entry(entry));
            println_line(&format!(
                "Acl (pattern={resource}, entry={entry}) already exists."
            ));
        }
        let new: Vec<&Entry> = entries.difference(&existing).collect();
        if new.is_empty() {
            continue;
        }
        println_line(&format!(
            "Adding ACLs for resource `{}`: \n {}\n",
            shown(&resource),
            lines(new.iter().copied())
        ));
        let new = new
            .into_iter()
            .map(|entry| (resource.clone(), entry.clone()));
        let results = acl_bindings::create(client, &new.collect::<Vec<Binding>>()).await?;
        all_done(results.into_iter().flatten())?;
    }
    Ok(())
}

fn all_done(mut refusals: impl Iterator<Item = Refusal>) -> Result<(), ToolExit> {
    match refusals.next() {
        Some(refusal) => Err(refusal.about("an ACL").into()),
        None => Ok(()),
    }
}

fn is_confirmed(args: &ToolArgs, question: &str) -> bool {
    if args.has("force") {
        return true;
    }
    println_line(question);
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).is_ok() && answer.trim().eq_ignore_ascii_case("y")
}

async fn remove(client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
    for (resource, entries) in wanted(args)? {
        let shown = shown(&resource);
        let (question, filters) = match entries.is_empty() {
            true => (
                format!(
                    "Are you sure you want to delete all ACLs for resource filter `{shown}`? (y/n)"
                ),
                vec![Filter::of_resource(resource)],
            ),
            false => (
                format!(
                    "Are you sure you want to remove ACLs: \n {} \n from resource filter `{shown}`? (y/n)",
                    lines(&entries)
                ),
                entries
                    .into_iter()
                    .map(|entry| Filter::of(&(resource.clone(), entry)))
                    .collect(),
            ),
        };
        if is_confirmed(args, &question) {
            let results = acl_bindings::delete(client, &filters).await?;
            all_done(results.into_iter().filter_map(Result::err))?;
        }
    }
    Ok(())
}

async fn list(client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
    let resources = resources(args)?;
    let principals = principals(args, "principal")?;
    let mut filters: Vec<Filter> = resources.into_iter().map(Filter::of_resource).collect();
    if filters.is_empty() {
        filters.push(Filter::default());
    }
    let mut found: BTreeMap<Pattern, Vec<Entry>> = BTreeMap::new();
    for filter in filters {
        for (resource, entry) in acl_bindings::described(client, &filter).await? {
            found.entry(resource).or_default().push(entry);
        }
    }
    let show = |principal: Option<&str>| {
        for (resource, entries) in &found {
            let fits = |entry: &&Entry| principal.is_none_or(|wanted| wanted == entry.principal);
            let entries: Vec<&Entry> = entries.iter().filter(fits).collect();
            if !entries.is_empty() {
                println_line(&format!(
                    "Current ACLs for resource `{}`:\n{}\n",
                    shown(resource),
                    lines(entries)
                ));
            }
        }
    };
    if principals.is_empty() {
        show(None);
    }
    for principal in &principals {
        println_line(&format!("ACLs for principal `{principal}`"));
        show(Some(principal));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(words: &str) -> ToolArgs {
        let words: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
        ToolArgs::parse(FLAGS, &words).unwrap()
    }

    #[test]
    fn roles_and_operations_become_entries() {
        let rules = |words: &str| {
            let wanted = wanted(&given(words)).map_err(|ended| ended.message)?;
            let rules = wanted.iter().flat_map(|(resource, entries)| {
                entries.iter().map(|entry| {
                    let operation = Operation::from_code(entry.operation).unwrap().name();
                    format!("{} {operation} {}", resource.name, entry.principal)
                })
            });
            Ok::<_, String>(rules.collect::<Vec<_>>().join(", "))
        };
        let table = [
            (
                "--topic t --operation Read --operation describeconfigs --allow-principal User:a",
                Ok("t READ User:a, t DESCRIBE_CONFIGS User:a"),
            ),
            ("--topic t --allow-principal User:a", Ok("t ALL User:a")),
            (
                "--producer --topic t --idempotent --allow-principal User:a",
                Ok(
                    "t WRITE User:a, t CREATE User:a, t DESCRIBE User:a, kafka-cluster IDEMPOTENT_WRITE User:a",
                ),
            ),
            (
                "--consumer --topic t --group g --allow-principal User:a",
                Ok("t READ User:a, t DESCRIBE User:a, g READ User:a"),
            ),
            (
                "--group g --operation Alter --allow-principal User:a",
                Err("GROUP only supports"),
            ),
            (
                "--group g --operation Jump --allow-principal User:a",
                Err("GROUP only supports"),
            ),
            ("--topic t --allow-principal a", Err("but got a")),
            ("--operation Read", Err("at least one resource")),
        ];
        for (words, expected) in table {
            match (rules(words), expected) {
                (Ok(found), Ok(expected)) => assert_eq!(found, expected, "{words}"),
                (Err(message), Err(part)) => assert!(message.contains(part), "{words}: {message}"),
                (found, _) => panic!("{words}: {found:?}"),
            }
        }
    }
}
