//! Opens the audit log at startup, and checks `audit.log.file` for `dohle check`.

use std::path::Path;

use dohle_audit::AuditLog;
use dohle_audit::options::AuditOptions;
use dohle_base::config::BrokerConfig;
use dohle_base::config::broker::absolute;
use dohle_base::disk::log_dir::META_PROPERTIES;
use dohle_broker::BrokerError;

pub(crate) fn open_audit_log(config: &BrokerConfig) -> Result<AuditLog, BrokerError> {
    if let Some(error) = audit_file_in_new_log_dir(config) {
        return Err(error);
    }
    AuditLog::open(config).map_err(|error| {
        let path = AuditOptions::of(config).audit_log_file.unwrap_or_default();
        BrokerError::Address {
            key: "audit.log.file",
            address: path.display().to_string(),
            reason: format!("cannot be opened ({error}): choose a file in a directory that this user can write to"),
        }
    })
}

/// Does not create the file, because the check may run as another user than the node.
pub(crate) fn audit_file_fault(config: &BrokerConfig) -> Option<String> {
    let path = AuditOptions::of(config).audit_log_file?;
    if dohle_audit::is_standard_stream(&path) {
        return None;
    }
    if let Some(error) = audit_file_in_new_log_dir(config) {
        return Some(error.to_string());
    }
    if path.exists() && !path.is_file() {
        return Some(format!(
            "audit.log.file: {} is not a regular file: choose a file, or set audit.log.topic.enable",
            path.display()
        ));
    }
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty())?;
    let is_missing = matches!(dir.try_exists(), Ok(false));
    is_missing.then(|| {
        format!(
            "audit.log.file: the directory {} does not exist: create it",
            dir.display()
        )
    })
}

/// Returns an error if the audit file is in a new log directory. The file is created before the log directories are opened, and a new log directory
/// must be empty.
fn audit_file_in_new_log_dir(config: &BrokerConfig) -> Option<BrokerError> {
    let path = AuditOptions::of(config).audit_log_file?;
    if config.log_dirs_allow_other_files || dohle_audit::is_standard_stream(&path) {
        return None;
    }
    let resolve = |dir: &Path| dir.canonicalize().unwrap_or_else(|_| absolute(dir));
    let parent = resolve(absolute(&path).parent()?);
    let log_dir = config.log_dirs.iter().find(|dir| {
        let is_new = matches!(dir.join(META_PROPERTIES).try_exists(), Ok(false));
        is_new && parent.starts_with(resolve(dir.as_path()))
    })?;
    Some(BrokerError::Address {
        key: "audit.log.file",
        address: path.display().to_string(),
        reason: format!(
            "is inside the new log directory {}, which must be empty: choose a file outside log.dirs",
            log_dir.display()
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::config::load;

    #[test]
    fn an_unusable_audit_file_is_a_fault() {
        let dir = tempfile::tempdir().unwrap();
        let fault = |name: &str| {
            let option = format!("audit.log.file={}", dir.path().join(name).display());
            audit_file_fault(&load(None, &[option]).unwrap())
        };
        assert_eq!(fault("audit.log"), None);
        assert!(fault("missing/a.log").unwrap().contains("does not exist"));
        assert!(fault("/dev/null").unwrap().contains("not a regular file"));
        assert_eq!(fault("/dev/stdout"), None);
    }

    #[test]
    fn an_audit_file_in_a_new_log_directory_is_a_fault() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        std::fs::create_dir(&data).unwrap();
        let fault = |name: &str| {
            let options = [
                format!("log.dirs={}", data.display()),
                format!("audit.log.file={}", dir.path().join(name).display()),
            ];
            audit_file_fault(&load(None, &options).unwrap())
        };
        assert!(fault("data/a.log").unwrap().contains("outside log.dirs"));
        assert_eq!(fault("data/../a.log"), None);
        std::fs::write(data.join(META_PROPERTIES), "").unwrap();
        assert_eq!(fault("data/a.log"), None);
    }
}
