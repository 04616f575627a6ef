//! The topic options that services declare in their own crates, with [`topic_options!`](crate::topic_options).
//!
//! They are collected like the broker options in `service_options`, so a program without a service rejects that service's options. They have no
//! broker default, and DescribeConfigs lists them only where they are set.

use std::sync::LazyLock;

use super::options::{self, InvalidConfig, OptionSpec, Valid};
use super::overrides::ConfigOverrides;
use super::service_options::{OptionValue, Row};
use crate::cold::ColdSort;

/// Declares a service's topic options. Generates a struct with a typed field for each option, whose `of` reads the values from a topic's overrides.
///
/// Each row reads: field: type = "name" "default" valid range, unit, "description". `with` gives the [`Handling`], and `requires` names a [`Requirement`].
#[macro_export]
macro_rules! topic_options {
    (
        $(#[$doc:meta])*
        $vis:vis struct $fields:ident {
            $($field:ident: $ty:ty = $key:literal $default:literal $valid:expr, $unit:ident, $text:literal;)+
        }
        with $handling:expr;
        $(requires $requirement:path;)*
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq)]
        $vis struct $fields {
            $(#[doc = $text] pub $field: $ty,)+
        }

        impl $fields {
            $vis fn of(overrides: &$crate::config::ConfigOverrides) -> Self {
                Self {
                    $($field: $crate::config::service_topic_options::value(overrides, $key, $default, $valid),)+
                }
            }
        }

        const _: () = {
            const OPTIONS: $crate::config::service_topic_options::TopicOptions = $crate::config::service_topic_options::TopicOptions {
                handling: $handling,
                rows: &[$($crate::config::service_options::Row::new::<$ty>("", $crate::config::OptionSpec {
                    name: $key,
                    config_type: <$ty as $crate::config::service_options::OptionValue>::TYPE,
                    default: $default,
                    valid: $valid,
                    unit: $crate::config::Unit::$unit,
                    update: $crate::config::UpdateMode::ClusterWide,
                    scope: $crate::config::scope::Scope::Node,
                    synonyms: &[],
                    doc: $text,
                }),)+],
                requirements: &[$($requirement),*],
            };

            $crate::config::service_options::submit! { OPTIONS }
        };
    };
}

/// Checks what the options' own types and ranges cannot express. It receives all overrides that the topic would have.
pub type Requirement = fn(&ConfigOverrides) -> Result<(), InvalidConfig>;

/// How the core treats a service's topic options.
#[derive(Debug, Clone, Copy)]
pub struct Handling {
    /// Completes the heading "Topic options for" in the reference.
    pub title: &'static str,
    /// Orders the services in the reference, in DescribeConfigs and during validation.
    pub position: u16,
    /// Whether cluster links and imports copy the options.
    pub is_mirrored: bool,
    /// Whether the audit log shows any value. Otherwise it shows only values that cannot be secrets, such as `true`.
    pub audits_values: bool,
}

/// The topic options of one service.
pub struct TopicOptions {
    pub handling: Handling,
    pub rows: &'static [Row],
    pub requirements: &'static [Requirement],
}

inventory::collect!(TopicOptions);

impl TopicOptions {
    fn row(&self, name: &str) -> Option<&'static Row> {
        self.rows.iter().find(|row| row.spec.name == name)
    }
}

pub(super) static SERVICES: LazyLock<Vec<&TopicOptions>> = LazyLock::new(|| {
    let mut services = Vec::from_iter(inventory::iter::<TopicOptions>);
    services.cold_sort_by_key(|service| (service.handling.position, service.handling.title));
    services
});

pub(super) fn specs() -> impl Iterator<Item = &'static OptionSpec> {
    let rows = SERVICES.iter().flat_map(|service| service.rows);
    rows.map(|row| &row.spec)
}

/// `None` unless a service declares this option.
pub fn handling(name: &str) -> Option<Handling> {
    let service = SERVICES
        .iter()
        .find(|service| service.row(name).is_some())?;
    Some(service.handling)
}

/// The default replaces an invalid value, which only another release can have accepted.
pub fn value<T: OptionValue>(
    overrides: &ConfigOverrides,
    name: &str,
    default: &str,
    valid: Valid,
) -> T {
    let set = overrides
        .get(name)
        .and_then(|text| options::parse(name, text, valid).ok());
    set.unwrap_or_else(|| options::default(name, default))
}

/// Like `value`, but as text in its canonical spelling.
pub(super) fn get(overrides: &ConfigOverrides, name: &str) -> Option<String> {
    let row = SERVICES.iter().find_map(|service| service.row(name))?;
    let text = overrides.get(name).map(|text| text.as_str());
    row.show(text).or_else(|_| row.show(None)).ok()?
}

pub(super) fn validate(overrides: &ConfigOverrides) -> Result<(), InvalidConfig> {
    for service in SERVICES.iter() {
        for (name, value) in overrides {
            if let Some(row) = service.row(name) {
                row.show(Some(value.as_str()))?;
            }
        }
        for requirement in service.requirements {
            requirement(overrides)?;
        }
    }
    Ok(())
}
