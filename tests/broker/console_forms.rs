//! Reaches every action of the console by its button, and submits exactly the fields that its forms render. The steps are in
//! `compat-tests/console_forms.toml`.

mod markup;
mod mistakes;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use dohle::Embedded;
use dohle_broker::Broker;
use dohle_testkit::wait;
use toml::{Table, Value};

use crate::console_actions::{TOKEN, await_state};
use crate::console_commands::{leave_hanging_transaction, open_transaction};
use crate::http_names::create;
use crate::http_rights::{AUTHORIZER, ask};
use markup::Form;

type Inputs = BTreeMap<String, String>;

fn steps(source: &str) -> Vec<Value> {
    let text = include_str!("../../compat-tests/console_forms.toml").replace("{source}", source);
    let table: Table = text.parse().unwrap();
    table["step"].as_array().unwrap().clone()
}

fn text<'a>(step: &'a Value, key: &str) -> Option<&'a str> {
    step.get(key)?.as_str()
}

fn list<T: for<'a> From<&'a str>>(step: &Value, key: &str) -> Vec<T> {
    let values = step
        .get(key)
        .and_then(Value::as_array)
        .into_iter()
        .flatten();
    values.map(|value| value.as_str().unwrap().into()).collect()
}

/// The slugs in the console's table of actions, and in those of the services.
fn declared_actions(path: &Path, slugs: &mut BTreeSet<String>) {
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            declared_actions(&entry.unwrap().path(), slugs);
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let is_table = path.ends_with("console/actions/action.rs");
        let code = fs::read_to_string(path).unwrap();
        let rows = code.lines().filter(|line| {
            line.starts_with("    slug: \"")
                || is_table && line.ends_with(';') && line.matches('"').count() == 4
        });
        slugs.extend(rows.map(|line| line.split('"').nth(1).unwrap().to_owned()));
    }
}

#[test]
fn every_action_has_a_step() {
    let mut declared = BTreeSet::new();
    declared_actions(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("src/services"),
        &mut declared,
    );
    let steps = steps("");
    let tested = steps
        .iter()
        .map(|step| text(step, "action").unwrap().to_owned());
    assert_eq!(BTreeSet::from_iter(tested), declared);
}

/// Returns the standard error of a successful command, or that of a failed one as an error.
fn dohle(cluster: &Embedded, line: &str) -> anyhow::Result<String> {
    let home = tempfile::tempdir()?;
    let mut command = Command::new(env!("CARGO_BIN_EXE_dohle"));
    command.args(line.split(' ').filter(|word| *word != "{records}"));
    command
        .args(["-b", &cluster.bootstrap_servers()])
        .stdin(Stdio::null());
    command
        .env("XDG_CONFIG_HOME", home.path())
        .env("DOHLE_PASSWORD", "secret")
        .env_remove("DOHLE_CONTEXT");
    if line.ends_with("{records}") {
        let path = home.path().join("records");
        fs::write(&path, format!("{}\n", "x".repeat(100_000)).repeat(30))?;
        command.stdin(fs::File::open(path)?);
    }
    let output = command.output()?;
    let errors = String::from_utf8(output.stderr)?;
    anyhow::ensure!(output.status.success(), "{line}: {errors}");
    Ok(errors)
}

/// One browser tab.
struct Tab<'a> {
    broker: &'a Broker,
    /// The request line and the body that have loaded the page.
    request: (String, String),
    status: u16,
    page: String,
}

impl<'a> Tab<'a> {
    async fn load(broker: &'a Broker, request: (String, String)) -> Self {
        let (status, page) = ask(broker, &request.0, TOKEN, &request.1).await;
        Self {
            broker,
            request,
            status,
            page,
        }
    }

    async fn open(broker: &'a Broker, path: &str) -> Self {
        Self::load(broker, (format!("GET {path}"), String::new())).await
    }

    async fn reload(&self) -> Self {
        Self::load(self.broker, self.request.clone()).await
    }

    /// The action's form that applies it, or the one that leads to its preview. Also returns the form's target.
    fn form(&self, action: &str, applies: bool) -> Option<(String, Form)> {
        let path = format!("/console/actions/{action}");
        Form::all(&self.page).find_map(|form| {
            let mut targets = form.targets.iter();
            let target = targets
                .find(|target| target.trim_end_matches("/preview") == path)?
                .clone();
            (form.has_notice == applies).then_some((target, form))
        })
    }

    async fn submit(&self, action: &str, applies: bool, inputs: &Inputs) -> Self {
        let found = self.form(action, applies);
        let (target, form) = found.unwrap_or_else(|| panic!("{action} has no form: {}", self.page));
        let request = match (form.is_post, form.fill(inputs)) {
            (true, body) => (format!("POST {target}"), body),
            (false, query) => (format!("GET {target}?{query}"), String::new()),
        };
        Self::load(self.broker, request).await
    }

    #[track_caller]
    fn expect(&self, status: u16, text: &str) {
        assert!(
            self.status == status && self.page.contains(text),
            "{:?}: {text}: {}",
            self.request,
            self.page
        );
    }
}

/// Waits until the step's page offers its action, and returns the page with the first form.
async fn first_form<'a>(broker: &'a Broker, step: &Value) -> Tab<'a> {
    let (action, page) = (text(step, "action").unwrap(), text(step, "page").unwrap());
    wait::until_ok(wait::SOON, async || {
        let tab = Tab::open(broker, &format!("/console{page}")).await;
        let path = format!("/console/actions/{action}");
        let link = markup::links(&tab.page).find(|url| match text(step, "link") {
            Some("") => *url == path,
            Some(query) => url.starts_with(&format!("{path}?{query}")),
            None => false,
        });
        match link {
            Some(url) => Ok(Tab::open(broker, &url).await),
            None if text(step, "link").is_none() && tab.page.contains(&path) => Ok(tab),
            None => Err(anyhow::anyhow!(
                "{page} does not offer {action}: {}",
                tab.page
            )),
        }
    })
    .await
}

/// Submits the form to `broker`, and again to both brokers, as a load balancer might.
async fn perform([broker, other]: [&Broker; 2], step: &Value) {
    let action = text(step, "action").unwrap();
    let forms: Vec<Inputs> = step["forms"].clone().try_into().unwrap();
    let (last, earlier) = forms.split_last().unwrap();
    let mut tab = first_form(broker, step).await;
    for inputs in earlier {
        tab = tab.submit(action, false, inputs).await;
    }
    tab.expect(200, text(step, "shows").unwrap_or_default());
    let applied = tab.submit(action, true, last).await;
    applied.expect(303, "#done");
    // The switch for balancing has no confirmation, and sets the same state each time.
    if !action.ends_with("-balancing") {
        let again = applied.reload().await;
        assert!(
            [404, 409].contains(&again.status),
            "{action} was applied twice: {}",
            again.page
        );
        let elsewhere = Tab::load(other, applied.request.clone()).await;
        // Other actions may already fail their own checks, because their subject exists, is gone or has changed.
        let is_rejected = match action {
            "copy-records" => elsewhere.page.contains("already submitted to broker 3"),
            _ => [400, 404, 409].contains(&elsewhere.status),
        };
        assert!(
            is_rejected,
            "another broker has applied {action} again: {}",
            elsewhere.page
        );
    }
    if tab.request.0.contains("preview") {
        tab.reload()
            .await
            .expect(409, "already submitted, and its change was applied");
    }
    let check: Vec<String> = list(step, "check");
    await_state(broker, &check[0], &check[1]).await;
}

fn start_cluster(brokers: u8, more: &[&str]) -> Embedded {
    let options = [
        AUTHORIZER,
        "super.users=User:ANONYMOUS",
        "http.listen=127.0.0.1:0",
        "http.token=hush",
        "default.replication.factor=1",
        "offsets.topic.num.partitions=1",
        "transaction.state.log.num.partitions=1",
        "transaction.partition.verification.enable=false",
    ];
    crate::builder(&options, more)
        .brokers(brokers)
        .start()
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_form_works_as_it_is_rendered_and_only_once() {
    let bucket = tempfile::tempdir().unwrap();
    let url = format!("remote.log.storage.url=file://{}", bucket.path().display());
    let cluster = start_cluster(3, &[&url, "offsets.topic.replication.factor=3"]);
    let (broker, source) = (cluster.broker(3).unwrap(), start_cluster(1, &[]));
    create(source.broker(1).unwrap(), &["mirror"]).await;
    let client = |broker: &Broker| broker.node.client().unwrap();
    for step in steps(&source.bootstrap_servers()) {
        for line in list::<String>(&step, "before") {
            dohle(&cluster, &line).unwrap();
        }
        match text(&step, "needs") {
            Some("an open transaction") => open_transaction(&client(broker), "u", "tx").await,
            Some("an open transaction in the source") => {
                open_transaction(&client(source.broker(1).unwrap()), "mirror", "tx").await;
            }
            Some("a hanging transaction") => leave_hanging_transaction(&cluster, "u").await,
            other => assert_eq!(other, None),
        }
        perform([broker, cluster.broker(1).unwrap()], &step).await;
    }
}
