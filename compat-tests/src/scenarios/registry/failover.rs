//! Clients register schemas on all three brokers while each broker in turn is killed, including the registry's leader.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use dohle_testkit::wait;

use super::{call, register};
use crate::ensemble::{Cluster, Nodes as _};

/// Each acknowledged registration: the id and the schema.
type Acknowledged = Mutex<Vec<(i64, String)>>;

fn register_until(address: &str, node: u16, is_done: &AtomicBool, acknowledged: &Acknowledged) {
    let mut number = 0;
    while !is_done.load(Ordering::Relaxed) {
        // All clients race for the even schemas. The odd ones differ by client.
        let name = format!("F{number}x{}", number % 2 * u32::from(node));
        let schema = format!(r#"{{"type":"fixed","name":"{name}","size":1}}"#);
        if let Ok(id) = register(address, &name, &schema) {
            acknowledged.lock().unwrap().push((id, name));
            number += 1;
        }
        // Limits the load on a small machine.
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn kill_in_turn(cluster: &Cluster, acknowledged: &Acknowledged) -> Result<()> {
    let is_long = std::env::var_os("DOHLE_COMPAT_LONG").is_some();
    let progress = || {
        let wanted = acknowledged.lock().unwrap().len() + 10;
        wait::soon("registrations succeed", || {
            Ok(acknowledged.lock().unwrap().len() >= wanted)
        })
    };
    progress()?;
    for node in (1..=3).cycle().take(if is_long { 30 } else { 3 }) {
        cluster.kill(node)?;
        progress()?;
        cluster.restart(node)?;
        cluster.wait_until_whole()?;
        wait::until("the replica is in sync", wait::SOON, || {
            Ok(cluster.http_get(node, "/health/in-sync").ok().map(drop))
        })?;
    }
    progress()
}

pub fn ids_survive_kills(_: &str) -> Result<()> {
    let cluster = Cluster::start(3, &[])?;
    let (is_done, acknowledged) = (AtomicBool::new(false), Acknowledged::default());
    std::thread::scope(|scope| {
        for node in 1..=3 {
            let (address, is_done, acknowledged) = (cluster.http(node), &is_done, &acknowledged);
            scope.spawn(move || register_until(&address, node, is_done, acknowledged));
        }
        let outcome = kill_in_turn(&cluster, &acknowledged);
        is_done.store(true, Ordering::Relaxed);
        outcome
    })?;
    let acknowledged = acknowledged.into_inner().unwrap();
    let (mut names, mut ids) = (BTreeMap::new(), BTreeMap::new());
    for ((id, name), node) in acknowledged.iter().zip((1..=3).cycle()) {
        ensure!(
            *names.entry(id).or_insert(name) == name,
            "id {id} has two schemas"
        );
        ensure!(*ids.entry(name).or_insert(id) == id, "{name} has two ids");
        let request = format!("GET /schemas/ids/{id}");
        let found = wait::until(&request, wait::SOON, || {
            Ok(call(&cluster.http(node), &request, "").ok())
        })?;
        let text = found["schema"].as_str().unwrap_or("");
        ensure!(
            text.contains(&format!("\"{name}\"")),
            "node {node}, id {id}: {found}"
        );
    }
    Ok(())
}
