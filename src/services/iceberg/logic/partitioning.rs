//! Applies `iceberg.partition.by`. The latest change wins, whether it was made to that option or by another engine.

use crate::rows::Mode;
use crate::settings::Settings;
use dohle_base::cold::CollectMap;
use dohle_iceberg_format::{Commit, Requirement, TableMetadata, Update};

/// The id of the spec that dohle last selected, a space, and the option's value at that time.
const APPLIED: &str = "dohle.partitioning";

fn option_text(settings: &Settings) -> String {
    let Some(terms) = &settings.partition_by else {
        return "auto".to_owned();
    };
    let terms = terms
        .iter()
        .map(|term| format!("{}({})", term.transform, term.column));
    format!("[{}]", Vec::from_iter(terms).join(","))
}

fn is_changed_by_other_engine(metadata: &TableMetadata, settings: &Settings) -> bool {
    match metadata
        .properties
        .get(APPLIED)
        .and_then(|text| text.split_once(' '))
    {
        Some((spec_id, option)) => {
            option == option_text(settings) && spec_id != metadata.default_spec_id.to_string()
        }
        None => settings.partition_by.is_none() && metadata.partition_specs.len() > 1,
    }
}

/// The commit that is due, and the warnings about parts of the option that have no effect.
pub(crate) fn decide(
    metadata: &TableMetadata,
    settings: &Settings,
    mode: Mode,
) -> (Option<Commit>, Vec<String>) {
    let (change, warnings) = metadata.change_spec(&settings.partition_terms(mode));
    if change.is_some() && is_changed_by_other_engine(metadata, settings) {
        let warning = "iceberg.partition.by has no effect, because another engine has changed the table's partitioning; set the option to the new partitioning, or undo the change with that engine";
        return (
            None,
            Vec::from_iter(settings.partition_by.is_some().then(|| warning.to_owned())),
        );
    }
    let mut commit = change.unwrap_or_else(|| Commit {
        requirements: vec![
            Requirement::AssertTableUuid {
                uuid: metadata.table_uuid.clone(),
            },
            Requirement::AssertDefaultSpecId {
                default_spec_id: metadata.default_spec_id,
            },
        ],
        updates: Vec::new(),
    });
    let spec_id = match commit.updates.first() {
        Some(Update::AddSpec { spec }) => spec.spec_id,
        Some(Update::SetDefaultSpec { spec_id }) => *spec_id,
        _ => metadata.default_spec_id,
    };
    let applied = format!("{spec_id} {}", option_text(settings));
    if metadata.properties.get(APPLIED) != Some(&applied) {
        commit.updates.push(Update::SetProperties {
            updates: std::iter::once((APPLIED.to_owned(), applied)).collect_map(),
        });
    }
    ((!commit.updates.is_empty()).then_some(commit), warnings)
}
