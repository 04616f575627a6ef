//! Changes and reads the values that the model keeps in registers: committed offsets, ACLs and schema ids.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use conformance::script::Line;
use dohle_testkit::http;
use rand::{RngExt as _, rngs::StdRng};
use serde_json::{Value, json};

use super::{Shared, Workload};
use crate::ensemble::Nodes as _;
use crate::spoken::{each, is_fine, offset_fetch};
use crate::swarm::client::{Client, TIMEOUT};
use crate::swarm::cluster::HTTP_TOKEN;
use crate::swarm::model::Violation;
use crate::swarm::plan::Feature;
use crate::swarm::topics::PLAIN;

/// The number of groups, and of ACLs.
const NAMES: u32 = 5;

/// Sends a request in the JSON format of the conformance scripts, and fails if the response has any error code.
pub fn request(address: &str, api: &str, version: i16, fields: &Value) -> Result<Value> {
    let response = Line::to(address, TIMEOUT)?.ask(api, version, fields)?;
    ensure!(is_fine(&response), "{api} failed: {response}");
    Ok(response)
}

fn registry(address: &str, request: &str, schema: &str) -> Result<Option<i64>> {
    let authorization = format!("Authorization: Bearer {HTTP_TOKEN}\r\n");
    match http::call(
        address,
        request,
        &authorization,
        &json!({"schema": schema}).to_string(),
        TIMEOUT,
    )? {
        (200, body) => Ok(serde_json::from_str::<Value>(&body)?["id"].as_i64()),
        (404, _) => Ok(None),
        (status, body) => bail!("{request} failed: {status} {body}"),
    }
}

pub fn register_schema(address: &str, subject: &str, schema: &str) -> Result<i64> {
    registry(
        address,
        &format!("POST /subjects/{subject}/versions"),
        schema,
    )?
    .context("the response has no id")
}

fn schema_of(subject: &str) -> String {
    json!({"type": "fixed", "name": subject, "size": 1}).to_string()
}

fn acl_filter(user: &str) -> Value {
    json!({
        "resource_type_filter": 2, "resource_name_filter": PLAIN, "pattern_type_filter": 3,
        "principal_filter": format!("User:{user}"), "host_filter": "*", "operation": 3, "permission_type": 3,
    })
}

/// Reads a register from the cluster that `client` and the HTTP address `registry_address` belong to.
pub fn read(client: &mut Client, registry_address: &str, register: &str) -> Result<Option<i64>> {
    match register.split_once('/').context("not a register")? {
        ("offset", group) => {
            let response = request(
                &client.coordinator(0, group)?,
                "OffsetFetch",
                7,
                &offset_fetch(group, PLAIN),
            )?;
            Ok(response["topics"][0]["partitions"][0]["metadata"]
                .as_str()
                .and_then(|value| value.parse().ok()))
        }
        ("acl", user) => {
            let response = request(&client.any_broker()?, "DescribeAcls", 3, &acl_filter(user))?;
            Ok(each(&response["resources"]).next().map(|_| 1))
        }
        (_, subject) => registry(
            registry_address,
            &format!("POST /subjects/{subject}"),
            &schema_of(subject),
        ),
    }
}

/// Changes the registers of one feature.
pub struct Updater {
    feature: Feature,
    /// Every schema id that the registry has returned, including those that a restore has lost.
    subjects: BTreeMap<i64, String>,
}

impl Updater {
    pub fn new(feature: Feature) -> Self {
        Self {
            feature,
            subjects: BTreeMap::new(),
        }
    }

    fn commit_offset(shared: &Shared, client: &mut Client, group: &str) -> Result<()> {
        let coordinator = client.coordinator(0, group)?;
        let (register, value) = (format!("offset/{group}"), shared.model().new_id() as i64);
        shared.model().registers.send(&register, Some(value));
        // The value is in the commit's metadata, because a restore lowers offsets to the end of the restored log.
        let partition = json!({"committed_offset": 0, "committed_metadata": value.to_string()});
        request(
            &coordinator,
            "OffsetCommit",
            8,
            &json!({"group_id": group, "topics": [{"name": PLAIN, "partitions": [partition]}]}),
        )?;
        shared
            .model()
            .registers
            .acknowledge(&register, Instant::now());
        Ok(())
    }

    fn change_acl(shared: &Shared, client: &mut Client, user: &str, allows: bool) -> Result<()> {
        let (register, broker) = (format!("acl/{user}"), client.any_broker()?);
        shared
            .model()
            .registers
            .send(&register, allows.then_some(1));
        if allows {
            let acl = json!({
                "resource_type": 2, "resource_name": PLAIN, "resource_pattern_type": 3,
                "principal": format!("User:{user}"), "host": "*", "operation": 3, "permission_type": 3,
            });
            request(&broker, "CreateAcls", 3, &json!({"creations": [acl]}))?;
        } else {
            request(
                &broker,
                "DeleteAcls",
                3,
                &json!({"filters": [acl_filter(user)]}),
            )?;
        }
        shared
            .model()
            .registers
            .acknowledge(&register, Instant::now());
        Ok(())
    }

    fn add_schema(&mut self, shared: &Shared, node: u16) -> Result<()> {
        let subject = format!("s{}", shared.model().new_id());
        let id = register_schema(&shared.cluster.http(node), &subject, &schema_of(&subject))?;
        if let Some(other) = self.subjects.insert(id, subject.clone()) {
            bail!(Violation::new(
                "schema id reused",
                format!("{other} and {subject} have id {id}")
            ));
        }
        let (register, mut model) = (format!("schema/{subject}"), shared.model());
        model.registers.send(&register, Some(id));
        model.registers.acknowledge(&register, Instant::now());
        Ok(())
    }
}

impl Workload for Updater {
    fn operate(&mut self, shared: &Shared, client: &mut Client, random: &mut StdRng) -> Result<()> {
        let number = random.random_range(0..NAMES);
        match self.feature {
            Feature::OffsetCommits => {
                Self::commit_offset(shared, client, &format!("group-{number}"))
            }
            Feature::Acls => {
                Self::change_acl(shared, client, &format!("user-{number}"), random.random())
            }
            _ => self.add_schema(shared, random.random_range(1..=shared.cluster.nodes())),
        }
    }

    fn interval(&self, _: &Shared) -> Duration {
        Duration::from_millis(if self.feature == Feature::OffsetCommits {
            250
        } else {
            1000
        })
    }
}
