//! Raw settings from files and the command line, before they are parsed into option values.

use super::Origin;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Setting {
    pub name: String,
    pub value: String,
    pub origin: Origin,
}

/// Settings in the order in which they were given. The command line overrides a file, and later values override earlier ones.
#[derive(Debug, Default)]
pub(super) struct Settings(Vec<Setting>);

impl Settings {
    pub fn set(&mut self, name: &str, value: &str, origin: Origin) {
        match self.0.iter_mut().find(|setting| setting.name == name) {
            Some(known) if known.origin > origin => {}
            Some(known) => {
                known.value = value.to_owned();
                known.origin = origin;
            }
            None => self.0.push(Setting {
                name: name.to_owned(),
                value: value.to_owned(),
                origin,
            }),
        }
    }

    pub fn get(&self, name: &str) -> Option<&Setting> {
        self.0.iter().find(|setting| setting.name == name)
    }

    /// The value of an option, unless it is empty.
    pub fn text(&self, name: &str) -> Option<&str> {
        let value = self.get(name)?.value.trim();
        (!value.is_empty()).then_some(value)
    }

    pub fn take(&mut self, name: &str) -> Option<Setting> {
        let at = self.0.iter().position(|setting| setting.name == name)?;
        Some(self.0.remove(at))
    }

    pub fn retain(&mut self, is_kept: impl Fn(&Setting) -> bool) {
        self.0.retain(is_kept);
    }

    pub fn iter(&self) -> impl Iterator<Item = &Setting> {
        self.0.iter()
    }
}
