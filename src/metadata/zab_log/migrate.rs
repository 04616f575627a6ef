//! Reads and converts the epoch files of storage format 4 and earlier. An optional second line has the CRC32C of the first, as one space or tab
//! per bit.

use crate::recovery::read_if_present;
use crate::segment::crc_of;
use crate::{ACCEPTED_EPOCH, CURRENT_EPOCH, RIVAL, ZabLog, ZabLogError};
use dohle_base::cluster_format::ClusterFormat;
use dohle_base::types::Zxid;

pub(crate) fn blank_checksum(value: &str) -> String {
    let crc = crc_of(&[value.as_bytes()]);
    let bits = (0..u32::BITS).map(|bit| if crc >> bit & 1 == 1 { '\t' } else { ' ' });
    bits.chain(['\n']).collect()
}

/// `None` unless the text is an intact file in the old form.
pub(crate) fn epoch_value(text: &str) -> Option<&str> {
    let (value, checksum) = text.split_once('\n')?;
    let is_numeric = (value.bytes()).all(|byte| byte.is_ascii_digit() || b" -".contains(&byte));
    (is_numeric && (checksum.is_empty() || checksum == blank_checksum(value))).then_some(value)
}

impl ZabLog {
    /// The name and the value of each epoch file that has the old form.
    pub(crate) fn old_epoch_files(&self) -> Result<Vec<(&'static str, String)>, ZabLogError> {
        let mut files = Vec::new();
        for name in [ACCEPTED_EPOCH, CURRENT_EPOCH, RIVAL] {
            let bytes = read_if_present(&*self.storage, &self.dir.join(name))?;
            let text = bytes
                .as_deref()
                .and_then(|bytes| str::from_utf8(bytes).ok());
            files.extend(
                text.and_then(epoch_value)
                    .map(|value| (name, value.to_owned())),
            );
        }
        Ok(files)
    }

    /// Called before the append of `first`, once the log directory has been converted. A segment of the new version precedes the new epoch files.
    pub(crate) fn convert(&mut self, first: Zxid) -> Result<(), ZabLogError> {
        self.format = ClusterFormat::Current;
        self.roll(first)?;
        for (name, value) in self.old_epoch_files()? {
            self.write_line(name, &value)?;
        }
        Ok(())
    }
}
