//! Reloads certificates, keys, keytabs and trust stores when their files or options change.
//!
//! A `Reloaded` value remembers the inputs of the value that is in use, not those of the last attempt. A failed load is therefore retried at
//! every refresh, whatever its cause. Files are compared by their contents, because `chown` and some renewals change neither size nor time.

use std::fmt::{self, Display};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::options::text;
use dohle_base::config::BrokerOptions;

/// The contents of a file, or why it cannot be read.
pub type Contents = Result<Vec<u8>, ErrorKind>;

/// Does not open a pipe or a device, which could block.
pub fn contents(path: &Path) -> Contents {
    match std::fs::metadata(path).map(|found| found.is_file()) {
        Ok(true) => std::fs::read(path).map_err(|error| error.kind()),
        Ok(false) => Err(ErrorKind::InvalidInput),
        Err(error) => Err(error.kind()),
    }
}

/// Everything that a store is loaded from.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct StoreInputs {
    files: Vec<(PathBuf, Contents)>,
    settings: Vec<Option<String>>,
}

impl StoreInputs {
    pub fn of_files<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> Self {
        let files = paths.into_iter().map(|path| (path.clone(), contents(path)));
        Self {
            files: files.collect(),
            settings: Vec::new(),
        }
    }

    pub fn of_key_store(options: &BrokerOptions) -> Self {
        Self::of_files(&options.ssl_keystore_location).with(&[
            text(&options.ssl_keystore_password),
            text(&options.ssl_key_password),
            text(&options.ssl_keystore_key),
            text(&options.ssl_keystore_certificate_chain),
            options.ssl_keystore_alias.as_deref(),
        ])
    }

    pub fn of_trust_store(options: &BrokerOptions) -> Self {
        Self::of_files(&options.ssl_truststore_location).with(&[
            text(&options.ssl_truststore_password),
            text(&options.ssl_truststore_certificates),
        ])
    }

    pub fn with(mut self, settings: &[Option<&str>]) -> Self {
        let settings = settings.iter().map(|setting| setting.map(str::to_owned));
        self.settings.extend(settings);
        self
    }
}

/// A value, and the inputs from which it was loaded.
pub struct Reloaded<T, I = StoreInputs> {
    value: T,
    inputs: I,
    /// The last failure, so that its repetitions are not reported.
    failure: Option<(I, String)>,
}

/// The inputs contain secrets.
impl<T, I> fmt::Debug for Reloaded<T, I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloaded").finish_non_exhaustive()
    }
}

impl<T, I: PartialEq> Reloaded<T, I> {
    /// Read `inputs` before `value` is loaded, so that a write in between counts as a change.
    pub fn new(inputs: I, value: T) -> Self {
        Self {
            value,
            inputs,
            failure: None,
        }
    }

    /// The value that is in use.
    pub fn get(&self) -> &T {
        &self.value
    }

    pub fn inputs(&self) -> &I {
        &self.inputs
    }

    /// Why the current inputs are not in use.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_ref().map(|(_, error)| error.as_str())
    }

    /// Calls `load` with the current value if the inputs differ from that value's, and returns whether it has replaced the value. Fails only
    /// the first time that the same inputs cause the same error.
    pub fn refresh<E: Display>(
        &mut self,
        inputs: I,
        load: impl FnOnce(&T, &I) -> Result<T, E>,
    ) -> Result<bool, E> {
        let next = self.load(&inputs, load);
        self.finish(inputs, next)
    }

    fn load<E>(
        &self,
        inputs: &I,
        load: impl FnOnce(&T, &I) -> Result<T, E>,
    ) -> Option<Result<T, E>> {
        (*inputs != self.inputs).then(|| load(&self.value, inputs))
    }

    fn finish<E: Display>(&mut self, inputs: I, next: Option<Result<T, E>>) -> Result<bool, E> {
        let previous_failure = self.failure.take();
        match next {
            None => Ok(false),
            Some(Ok(value)) => {
                (self.value, self.inputs) = (value, inputs);
                Ok(true)
            }
            Some(Err(error)) => {
                self.failure = Some((inputs, error.to_string()));
                match self.failure == previous_failure {
                    true => Ok(false),
                    false => Err(error),
                }
            }
        }
    }
}

/// A key store and a trust store that must fit together. A store that cannot be loaded does not delay the other one.
#[derive(Debug)]
pub struct Stores<K, T> {
    pub keys: Reloaded<K>,
    pub trust: Reloaded<T>,
}

/// The outcome for each store, as from `Reloaded::refresh`.
pub struct Refreshed<E> {
    pub keys: Result<bool, E>,
    pub trust: Result<bool, E>,
}

impl<K, T> Stores<K, T> {
    /// `check` decides whether a pair can be used. If the two new stores cannot, the trust store has precedence, because it revokes access.
    pub fn refresh<E: Display>(
        &mut self,
        (key_inputs, load_keys): (StoreInputs, impl FnOnce(&K) -> Result<K, E>),
        (trust_inputs, load_trust): (StoreInputs, impl FnOnce() -> Result<T, E>),
        check: impl Fn(&K, &T) -> Result<(), E>,
    ) -> Refreshed<E> {
        let keys = self.keys.load(&key_inputs, |keys, _| load_keys(keys));
        let trust = self.trust.load(&trust_inputs, |_, _| load_trust());
        let trust = trust.map(|trust| {
            let trust = trust?;
            match &keys {
                Some(Ok(keys)) if check(keys, &trust).is_ok() => Ok(trust),
                _ => check(self.keys.get(), &trust).map(|()| trust),
            }
        });
        let trust = self.trust.finish(trust_inputs, trust);
        let keys =
            keys.map(|keys| keys.and_then(|keys| check(&keys, self.trust.get()).map(|()| keys)));
        Refreshed {
            keys: self.keys.finish(key_inputs, keys),
            trust,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inputs(text: &str) -> StoreInputs {
        StoreInputs::default().with(&[Some(text)])
    }

    #[test]
    fn a_failed_load_is_retried_and_reported_once() {
        let mut value = Reloaded::new(inputs("old"), 1);
        let mut refresh =
            |text, outcome: Result<i32, &'static str>| value.refresh(inputs(text), |_, _| outcome);
        assert_eq!(refresh("old", Ok(9)), Ok(false));
        assert_eq!(refresh("new", Err("unreadable")), Err("unreadable"));
        assert_eq!(refresh("new", Err("unreadable")), Ok(false));
        assert_eq!(refresh("new", Err("expired")), Err("expired"));
        assert_eq!(refresh("new", Ok(2)), Ok(true));
        assert_eq!(refresh("new", Ok(9)), Ok(false));
        assert_eq!((*value.get(), value.failure()), (2, None));
    }

    /// A key is the letter of its CA, and a trust store lists letters. `?` cannot be loaded.
    #[test]
    fn each_store_is_loaded_if_it_fits() {
        for (key, trust, expected) in [
            ("?", "a", ("a", "a")),
            ("b", "?", ("b", "ab")),
            ("c", "c", ("c", "c")),
            ("c", "a", ("a", "a")),
            ("b", "a", ("a", "a")),
            ("b", "c", ("b", "ab")),
            ("?", "b", ("a", "ab")),
        ] {
            let mut stores = Stores {
                keys: Reloaded::new(inputs("a"), "a"),
                trust: Reloaded::new(inputs("ab"), "ab"),
            };
            let load = |text| Some(text).filter(|text| *text != "?").ok_or("unreadable");
            stores.refresh(
                (inputs(key), |_: &&str| load(key)),
                (inputs(trust), || load(trust)),
                |key, trust| trust.contains(key).then_some(()).ok_or("untrusted"),
            );
            assert_eq!(
                (*stores.keys.get(), *stores.trust.get()),
                expected,
                "{key} {trust}"
            );
        }
    }

    #[test]
    fn a_file_of_the_same_size_and_time_counts_as_changed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store");
        std::fs::write(&path, "a").unwrap();
        let (before, time) = (
            StoreInputs::of_files([&path]),
            path.metadata().unwrap().modified(),
        );
        std::fs::write(&path, "b").unwrap();
        std::fs::File::open(&path)
            .unwrap()
            .set_modified(time.unwrap())
            .unwrap();
        assert!(before != StoreInputs::of_files([&path]));
    }
}
