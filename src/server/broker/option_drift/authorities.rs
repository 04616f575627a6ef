//! Reports a change of the peer CA that has not reached its last step on all nodes, and TLS files that a node has rejected.
//!
//! Several CAs in one file prove nothing, because the file may hold a chain or a bundle. Each node therefore remembers which CAs were added to its
//! file, until one of the earlier CAs is removed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use minicbor::{Decode, Encode};

use super::comparison::nodes;
use super::node_options::NodeOptions;
use dohle_base::types::NodeId;
use dohle_explain::listed;
use dohle_explain::options::{Difference, Subject};
use dohle_metadata_driver::zab_link::tls::TrustedCa;

const OPTION: &str = "ensemble.tls.ca.file";

type Names = BTreeSet<String>;

/// The CAs that a node has loaded, by name.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) struct Authorities {
    #[n(0)]
    file: String,
    #[n(1)]
    trusted: Names,
    /// The trusted CAs that verify the node's own certificate.
    #[n(2)]
    issuers: Names,
    /// The trusted CAs that an unfinished change has added.
    #[n(3)]
    added: Names,
}

impl Authorities {
    pub fn after(earlier: Option<Self>, file: &Path, loaded: &[TrustedCa]) -> Self {
        let file = file.display().to_string();
        let trusted: Names = loaded.iter().map(|ca| ca.name.clone()).collect();
        let issuers = loaded.iter().filter(|ca| ca.verifies_own);
        let original = earlier
            .filter(|earlier| earlier.file == file)
            .map(|earlier| &earlier.trusted - &earlier.added)
            .filter(|original| original.is_subset(&trusted));
        Self {
            added: original
                .map(|original| &trusted - &original)
                .unwrap_or_default(),
            issuers: issuers.map(|ca| ca.name.clone()).collect(),
            file,
            trusted,
        }
    }
}

fn list(names: &Names) -> String {
    listed(&Vec::from_iter(names.iter().cloned()))
}

/// A running node keeps its previous files, so the fault would otherwise first appear at a restart.
pub(super) fn rejected_files(options: &BTreeMap<NodeId, NodeOptions>) -> Option<Difference> {
    let failures = options
        .iter()
        .filter_map(|(id, own)| Some((*id, own.tls_failure.as_ref()?)));
    let (ids, evidence): (Vec<NodeId>, Vec<String>) = failures
        .map(|(id, failure)| (id, format!("node {id}: {failure}")))
        .unzip();
    (!ids.is_empty()).then(|| Difference {
        subject: Subject::Options,
        may_be_temporary: true,
        cause: format!("the changed peer TLS files on {} cannot be used", nodes(&ids)),
        evidence,
        next: "correct the files of the ensemble.tls.* options before you restart a node, which would then be unable to join".to_owned(),
    })
}

pub(super) fn compare(options: &BTreeMap<NodeId, NodeOptions>) -> Option<Difference> {
    let all = options.iter();
    let all = Vec::from_iter(all.filter_map(|(id, it)| Some((*id, it.authorities.as_ref()?))));
    let select = |is_selected: &dyn Fn(&Authorities) -> bool| {
        let selected = all.iter().filter(|(_, own)| is_selected(own));
        let ids = Vec::from_iter(selected.map(|(id, _)| *id));
        (!ids.is_empty()).then(|| nodes(&ids))
    };
    let mut with_issuer = all.iter().filter(|(_, own)| !own.issuers.is_empty());
    let rejected = with_issuer.find_map(|(id, own)| {
        let rejecting = select(&|other| other.trusted.is_disjoint(&own.issuers))?;
        Some(Difference {
            subject: Subject::Options,
            may_be_temporary: false,
            cause: format!("the next peer connection between node {id} and {rejecting} will fail"),
            evidence: vec![format!(
                "the certificate of node {id} is signed by {}, which is not in {OPTION} on {rejecting}",
                list(&own.issuers)
            )],
            next: format!("before you restart any node, append that CA to {OPTION} on {rejecting}"),
        })
    });
    rejected.or_else(|| {
        let changing = select(&|own| !own.added.is_empty())?;
        let new: Names = all.iter().flat_map(|(_, own)| own.added.clone()).collect();
        let step = if let Some(nodes) = select(&|own| !new.is_subset(&own.trusted)) {
            format!("append the new CA to {OPTION} on {nodes}")
        } else if let Some(nodes) = select(&|own| new.is_disjoint(&own.issuers)) {
            format!("install a certificate and key from the new CA on {nodes}")
        } else {
            format!("remove the old CA from {OPTION} on {changing}")
        };
        Some(Difference {
            subject: Subject::Options,
            may_be_temporary: true,
            cause: "peer certificates from the old CA are still accepted".to_owned(),
            evidence: vec![format!("{} was added to {OPTION} on {changing}", list(&new))],
            next: format!(
                "to continue changing the CA, {step}. To keep both CAs permanently, set {OPTION} to a copy of the file"
            ),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each CA is a letter. A capital letter marks the issuer of the node's certificate.
    fn load(nodes: &mut BTreeMap<NodeId, NodeOptions>, file: &str, cas: [&str; 3]) -> String {
        for (id, cas) in (1..).zip(cas) {
            let loaded = Vec::from_iter(cas.chars().map(|ca| TrustedCa {
                name: ca.to_ascii_lowercase().to_string(),
                verifies_own: ca.is_ascii_uppercase(),
            }));
            let own = &mut nodes.entry(NodeId(id)).or_default().authorities;
            *own = Some(Authorities::after(own.take(), Path::new(file), &loaded));
        }
        compare(nodes).map_or("nothing".to_owned(), |found| found.next)
    }

    #[test]
    fn each_state_of_a_change_names_its_next_step() {
        let mut nodes = BTreeMap::new();
        for (cas, expected) in [
            (["Ax", "Ax", "A"], "nothing"),
            (
                ["Abx", "Ax", "A"],
                "append the new CA to ensemble.tls.ca.file on nodes 2 and 3.",
            ),
            (["Ax", "Ax", "A"], "nothing"),
            (
                ["aBx", "Abx", "A"],
                "before you restart any node, append that CA to ensemble.tls.ca.file on node 3",
            ),
            (["aBx", "Abx", "Ab"], "from the new CA on nodes 2 and 3."),
            (
                ["aBx", "aBx", "aB"],
                "remove the old CA from ensemble.tls.ca.file on nodes 1, 2 and 3.",
            ),
            (
                ["Bx", "aBx", "B"],
                "remove the old CA from ensemble.tls.ca.file on node 2.",
            ),
            (["Bx", "Bx", "B"], "nothing"),
        ] {
            let next = load(&mut nodes, "ca.pem", cas);
            assert!(next.contains(expected), "{cas:?}: {next}");
        }
    }

    #[test]
    fn rejected_files_are_reported() {
        let mut nodes = BTreeMap::new();
        load(&mut nodes, "ca.pem", ["A"; 3]);
        assert_eq!(rejected_files(&nodes), None);
        nodes.get_mut(&NodeId(2)).unwrap().tls_failure = Some("unknown CA".to_owned());
        let evidence = rejected_files(&nodes).unwrap().evidence;
        assert_eq!(evidence, ["node 2: unknown CA"]);
    }

    #[test]
    fn a_second_ca_is_permanent_in_another_file() {
        let mut nodes = BTreeMap::new();
        load(&mut nodes, "ca.pem", ["A"; 3]);
        assert_ne!(load(&mut nodes, "ca.pem", ["Ab"; 3]), "nothing");
        assert_eq!(load(&mut nodes, "both.pem", ["Ab"; 3]), "nothing");
    }
}
