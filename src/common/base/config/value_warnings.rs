//! Warnings about options that may be deliberate. `mistakes.rs` finds the values that are errors.

use super::BrokerConfig;

/// Each text starts with the option's name, and contains no secret.
pub fn warnings(config: &BrokerConfig) -> Vec<String> {
    let mut warnings = config.load_warnings.clone();
    warnings.extend(even_voters(config));
    warnings.extend(super::topic_policy::default_violation(config));
    warnings
}

fn even_voters(config: &BrokerConfig) -> Option<String> {
    let count = config.ensemble_voters.len();
    let may_fail = count.checked_sub(2)? / 2;
    let is_even = count.is_multiple_of(2);
    is_even.then(|| {
        format!(
            "ensemble.voters: use an odd number of voters: {count} voters tolerate no more failures ({may_fail}) than {} would",
            count - 1
        )
    })
}

/// Whether any listener reads user groups from OAuth tokens.
pub fn has_groups_claim(config: &BrokerConfig) -> bool {
    let mut own = config.set_of_listeners();
    config.sasl_oauthbearer_groups_claim_name.is_some()
        || own.any(|(name, _)| name.ends_with(".sasl.oauthbearer.groups.claim.name"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Origin;

    #[test]
    fn an_even_number_of_voters_causes_a_warning() {
        for (voters, expected) in [
            (
                "1@a:1,2@b:1",
                "2 voters tolerate no more failures (0) than 1 would",
            ),
            (
                "1@a:1,2@b:1,3@c:1,4@d:1",
                "4 voters tolerate no more failures (1) than 3 would",
            ),
            ("1@a:1,2@b:1,3@c:1", ""),
        ] {
            let mut config = BrokerConfig::default();
            config
                .set_static("ensemble.voters", voters, Origin::File)
                .unwrap();
            let lines = warnings(&config);
            assert_eq!(lines.len(), usize::from(!expected.is_empty()), "{lines:?}");
            assert!(lines.concat().ends_with(expected), "{lines:?}");
        }
    }
}
