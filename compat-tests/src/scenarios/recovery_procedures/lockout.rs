//! "A setting that locks you out": a node's own options override a stored config, and stored ACLs.

use anyhow::Result;
use dohle_testkit::{kafka, wait};
use rustix::process::Signal;

use super::fixture::{attempt, run};
use super::page::Section;
use crate::broker::Broker;

const HEADING: &str = "A setting that locks you out";

fn restart_with(node: &mut Broker, option: &str) -> Result<()> {
    node.end(Signal::KILL)?;
    node.set(option);
    node.launch()
}

pub fn dynamic_config() -> Result<()> {
    let (section, mut node) = (Section::named(HEADING)?, Broker::start(&[])?);
    // The command may lock itself out before it has confirmed the change.
    attempt(&node, "dohle configs set broker max.connections=0")?;
    wait::soon("clients are locked out", || {
        Ok(!kafka::responds(&node.address))
    })?;
    let option = section.row("a dynamic config")?.find("=false")?;
    restart_with(&mut node, &option)?;
    let reset = section.find("reset broker OPTION")?;
    run(&node, &reset.replace("OPTION", "max.connections"))?;
    restart_with(&mut node, &option.replace("=false", "=true"))?;
    run(&node, "dohle topics create orders").map(drop)
}

pub fn acls() -> Result<()> {
    const REMOVAL: &str = "dohle acls remove User:ANONYMOUS all cluster";
    let mut node = Broker::start(&[
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found=true",
    ])?;
    attempt(&node, "dohle acls deny User:ANONYMOUS all cluster")?;
    wait::soon("the user is locked out", || {
        Ok(!attempt(&node, "dohle acls list")?.is_success)
    })?;
    let option = Section::named(HEADING)?.row("ACLs")?.find("super.users")?;
    restart_with(&mut node, &format!("{option}=User:ANONYMOUS"))?;
    run(&node, REMOVAL)?;
    restart_with(&mut node, &format!("{option}=User:admin"))?;
    run(&node, "dohle acls list").map(drop)
}
