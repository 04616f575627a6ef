//! The syntax of bucket URLs and keys. Both are taken literally, without percent-decoding.

use std::fmt;
use std::path::PathBuf;

use crate::BucketError;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Provider {
    S3,
    Azure,
    Google,
}

#[derive(Debug)]
pub(crate) enum Location {
    Folder(PathBuf),
    /// `prefix` is empty or ends with `/`.
    Cloud {
        provider: Provider,
        bucket: String,
        prefix: String,
    },
}

impl Location {
    pub(crate) fn parse(url: &str, url_option: &str) -> Result<Self, BucketError> {
        // The message omits the URL, in which a user may have put a secret.
        let invalid = |cause: &str| {
            BucketError::misconfigured(format!(
                "{url_option}: {cause}; expected s3://bucket/prefix, az://container/prefix, gs://bucket/prefix or file:///directory"
            ))
        };
        let (scheme, rest) = url
            .trim()
            .split_once("://")
            .ok_or_else(|| invalid("not a URL"))?;
        let rest = rest.trim_end_matches('/');
        let provider = match scheme.to_ascii_lowercase().as_str() {
            "file" if rest.starts_with('/') => return Ok(Self::Folder(rest.into())),
            "file" => {
                return Err(invalid(
                    "the directory must be an absolute path other than /",
                ));
            }
            "s3" => Provider::S3,
            "az" => Provider::Azure,
            "gs" => Provider::Google,
            _ => return Err(invalid("unsupported scheme")),
        };
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if rest.contains(['?', '@']) {
            return Err(invalid(
                "credentials and parameters belong in the other remote.log.storage.* options",
            ));
        }
        if bucket.is_empty()
            || !bucket
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
        {
            return Err(invalid("invalid bucket name"));
        }
        let prefix = match prefix {
            "" => String::new(),
            _ if check_key(prefix).is_ok() => format!("{prefix}/"),
            _ => return Err(invalid("invalid prefix")),
        };
        Ok(Self::Cloud {
            provider,
            bucket: bucket.to_owned(),
            prefix,
        })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(root) => write!(f, "file://{}", root.display()),
            Self::Cloud {
                provider,
                bucket,
                prefix,
            } => {
                let scheme = match provider {
                    Provider::S3 => "s3",
                    Provider::Azure => "az",
                    Provider::Google => "gs",
                };
                f.write_str(format!("{scheme}://{bucket}/{prefix}").trim_end_matches('/'))
            }
        }
    }
}

/// Rejects keys that a store would change, or that would leave the prefix.
pub(crate) fn check_key(key: &str) -> Result<(), BucketError> {
    if key.split('/').any(|part| matches!(part, "" | "." | "..")) || key.contains(char::is_control)
    {
        return Err(BucketError::misconfigured(format!(
            "invalid object key {key:?}: it contains a control character, or a part that is empty, \".\" or \"..\""
        )));
    }
    Ok(())
}
