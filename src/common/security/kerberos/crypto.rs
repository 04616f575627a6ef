//! The AES encryption types of Kerberos: with HMAC-SHA1 (RFC 3961 and RFC 3962), and with HMAC-SHA2 (RFC 8009).

use aes::cipher::{BlockCipherDecrypt, BlockCipherEncrypt, KeyInit, KeyIvInit};
use aes::{Aes128, Aes256};
use aws_lc_rs::{digest, hmac};
use cts::{CbcCs3, Decrypt as _, Encrypt as _};

use crate::is_same;

const BLOCK_BYTES: usize = 16;
const ZERO_IV: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// The last byte of the label from which each kind of key is derived.
const CHECKSUM_KEY: u8 = 0x99;
const ENCRYPTION_KEY: u8 = 0xAA;
const INTEGRITY_KEY: u8 = 0x55;

/// Key usage numbers, from RFC 4120 section 7.5.1 and RFC 4121 section 2.
#[derive(Debug, Clone, Copy)]
pub(super) enum Usage {
    Timestamp = 1,
    Ticket = 2,
    AsReply = 3,
    TgsChecksum = 6,
    TgsAuthenticator = 7,
    TgsReply = 8,
    Authenticator = 11,
    ApReply = 12,
    AcceptorSeal = 22,
    InitiatorSeal = 24,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EncryptionType {
    Aes128Sha1 = 17,
    Aes256Sha1 = 18,
    Aes128Sha256 = 19,
    Aes256Sha384 = 20,
}

impl EncryptionType {
    pub(super) fn from_number(number: i64) -> Option<Self> {
        match number {
            17 => Some(Self::Aes128Sha1),
            18 => Some(Self::Aes256Sha1),
            19 => Some(Self::Aes128Sha256),
            20 => Some(Self::Aes256Sha384),
            _ => None,
        }
    }

    fn key_bytes(self) -> usize {
        match self {
            Self::Aes128Sha1 | Self::Aes128Sha256 => 16,
            Self::Aes256Sha1 | Self::Aes256Sha384 => 32,
        }
    }

    pub(super) fn checksum_bytes(self) -> usize {
        match self {
            Self::Aes128Sha1 | Self::Aes256Sha1 => 12,
            Self::Aes128Sha256 => 16,
            Self::Aes256Sha384 => 24,
        }
    }

    /// The number of the checksum type that belongs to this encryption type.
    pub(super) fn checksum_type(self) -> u32 {
        match self {
            Self::Aes128Sha1 => 15,
            Self::Aes256Sha1 => 16,
            Self::Aes128Sha256 => 19,
            Self::Aes256Sha384 => 20,
        }
    }

    fn uses_sha1(self) -> bool {
        matches!(self, Self::Aes128Sha1 | Self::Aes256Sha1)
    }

    fn hmac(self, key: &[u8], parts: &[&[u8]], bytes: usize) -> Vec<u8> {
        let algorithm = match self {
            Self::Aes128Sha1 | Self::Aes256Sha1 => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
            Self::Aes128Sha256 => hmac::HMAC_SHA256,
            Self::Aes256Sha384 => hmac::HMAC_SHA384,
        };
        let mut context = hmac::Context::with_key(&hmac::Key::new(algorithm, key));
        for part in parts {
            context.update(part);
        }
        context
            .sign()
            .as_ref()
            .iter()
            .copied()
            .take(bytes)
            .collect()
    }
}

/// The name that `klist -e` shows for an encryption type.
pub(super) fn encryption_type_name(number: i64) -> String {
    let name = match number {
        1 => "des-cbc-crc",
        3 => "des-cbc-md5",
        16 => "des3-cbc-sha1",
        17 => "aes128-cts-hmac-sha1-96",
        18 => "aes256-cts-hmac-sha1-96",
        19 => "aes128-cts-hmac-sha256-128",
        20 => "aes256-cts-hmac-sha384-192",
        23 => "arcfour-hmac",
        25 => "camellia128-cts-cmac",
        26 => "camellia256-cts-cmac",
        _ => return format!("encryption type {number}"),
    };
    name.to_owned()
}

/// A key whose length fits its type. It does not implement `Debug`, so that it cannot be logged.
#[derive(Clone)]
pub(super) struct Key {
    encryption_type: EncryptionType,
    bytes: Vec<u8>,
}

impl Key {
    pub(super) fn new(encryption_type: EncryptionType, bytes: &[u8]) -> Option<Self> {
        (bytes.len() == encryption_type.key_bytes()).then(|| Self {
            encryption_type,
            bytes: bytes.to_vec(),
        })
    }

    /// A new key of the same type as `other`.
    pub(super) fn random_like(other: &Self, random: &[u8; 32]) -> Self {
        Self {
            encryption_type: other.encryption_type,
            bytes: random.iter().copied().take(other.bytes.len()).collect(),
        }
    }

    pub(super) fn encryption_type(&self) -> EncryptionType {
        self.encryption_type
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn derive(&self, usage: Usage, kind: u8) -> Vec<u8> {
        let label = [0, 0, 0, usage as u8, kind];
        let encryption_type = self.encryption_type;
        if encryption_type.uses_sha1() {
            let mut block = fold_to_block(&label);
            let mut derived = Vec::new();
            for _ in 0..self.bytes.len() / BLOCK_BYTES {
                // Cannot fail: the constructors check the length of the key.
                let _ = aes(&self.bytes, Direction::Encrypt, &mut block);
                derived.extend(block);
            }
            return derived;
        }
        let bytes = match kind {
            ENCRYPTION_KEY => encryption_type.key_bytes(),
            _ => encryption_type.checksum_bytes(),
        };
        let bits = u32::try_from(bytes * 8).unwrap_or(0).to_be_bytes();
        encryption_type.hmac(&self.bytes, &[&[0, 0, 0, 1], &label, &[0], &bits], bytes)
    }

    pub(super) fn checksum(&self, usage: Usage, parts: &[&[u8]]) -> Vec<u8> {
        let key = self.derive(usage, CHECKSUM_KEY);
        self.encryption_type
            .hmac(&key, parts, self.encryption_type.checksum_bytes())
    }

    /// The SHA-1 types authenticate the plaintext, and the SHA-2 types the ciphertext.
    fn integrity_tag(&self, usage: Usage, plaintext: &[u8], ciphertext: &[u8]) -> Vec<u8> {
        let key = self.derive(usage, INTEGRITY_KEY);
        let bytes = self.encryption_type.checksum_bytes();
        match self.encryption_type.uses_sha1() {
            true => self.encryption_type.hmac(&key, &[plaintext], bytes),
            false => self
                .encryption_type
                .hmac(&key, &[&ZERO_IV, ciphertext], bytes),
        }
    }

    pub(super) fn encrypt(
        &self,
        usage: Usage,
        confounder: &[u8; BLOCK_BYTES],
        message: &[u8],
    ) -> Option<Vec<u8>> {
        let plaintext = [confounder, message].concat();
        let mut ciphertext = plaintext.clone();
        aes(
            &self.derive(usage, ENCRYPTION_KEY),
            Direction::Encrypt,
            &mut ciphertext,
        )?;
        let tag = self.integrity_tag(usage, &plaintext, &ciphertext);
        ciphertext.extend(tag);
        Some(ciphertext)
    }

    /// Returns `None` if the data was modified, or was encrypted with another key.
    pub(super) fn decrypt(&self, usage: Usage, data: &[u8]) -> Option<Vec<u8>> {
        let length = data
            .len()
            .checked_sub(self.encryption_type.checksum_bytes())?;
        let (ciphertext, tag) = data.split_at_checked(length)?;
        let mut plaintext = ciphertext.to_vec();
        aes(
            &self.derive(usage, ENCRYPTION_KEY),
            Direction::Decrypt,
            &mut plaintext,
        )?;
        if !is_same(tag, &self.integrity_tag(usage, &plaintext, ciphertext)) {
            return None;
        }
        plaintext.get(BLOCK_BYTES..).map(<[u8]>::to_vec)
    }
}

#[derive(Clone, Copy)]
enum Direction {
    Encrypt,
    Decrypt,
}

/// AES in CBC mode with ciphertext stealing and a zero IV. Returns `None` if `data` is shorter than one block.
fn aes(key: &[u8], direction: Direction, data: &mut [u8]) -> Option<()> {
    match key.len() {
        16 => apply_cipher::<Aes128>(key, direction, data),
        _ => apply_cipher::<Aes256>(key, direction, data),
    }
}

fn apply_cipher<C>(key: &[u8], direction: Direction, data: &mut [u8]) -> Option<()>
where
    C: BlockCipherEncrypt + BlockCipherDecrypt + KeyInit,
{
    // Kerberos encrypts a single block once, whereas `cts` would encrypt it twice.
    if data.len() == BLOCK_BYTES {
        let cipher = C::new_from_slice(key).ok()?;
        match direction {
            Direction::Encrypt => cipher.encrypt_block(data.try_into().ok()?),
            Direction::Decrypt => cipher.decrypt_block(data.try_into().ok()?),
        }
        return Some(());
    }
    let mode = CbcCs3::<C>::new_from_slices(key, &ZERO_IV).ok()?;
    match direction {
        Direction::Encrypt => mode.encrypt(data).ok(),
        Direction::Decrypt => mode.decrypt(data).ok(),
    }
}

/// The 128-fold of RFC 3961 section 5.1: concatenates copies of the input, each rotated 13 bits further to the right, and adds the
/// resulting blocks in ones' complement.
fn fold_to_block(input: &[u8; 5]) -> [u8; BLOCK_BYTES] {
    const BITS: u32 = 40;
    let value = input
        .iter()
        .fold(0u64, |value, byte| (value << 8) | u64::from(*byte));
    let copies = (0..16).flat_map(|copy| {
        let shift = 13 * copy % BITS;
        let [_, _, _, rotated @ ..] = ((value >> shift) | (value << (BITS - shift))).to_be_bytes();
        rotated
    });
    let copies: Vec<u8> = copies.collect();
    let (blocks, _) = copies.as_chunks::<BLOCK_BYTES>();
    let sum = blocks.iter().fold(0u128, |sum, block| {
        let (sum, carry) = sum.overflowing_add(u128::from_be_bytes(*block));
        sum + u128::from(carry)
    });
    sum.to_be_bytes()
}

/// A short, collision-resistant identifier of `data`.
pub(super) fn fingerprint(data: &[u8]) -> [u8; 16] {
    let hash = digest::digest(&digest::SHA256, data);
    hash.as_ref().first_chunk().copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kerberos::tests::hex;

    const KEY_128: &str = "3705D96080C17728A0E800EAB6E0D23C";
    const KEY_256: &str = "6D404D37FAF79F9DF0D33568D320669800EB4836472EA8A026D16B7182460C52";

    fn sample_key(bytes: &str) -> Key {
        let encryption_type = match bytes {
            KEY_128 => EncryptionType::Aes128Sha256,
            _ => EncryptionType::Aes256Sha384,
        };
        Key::new(encryption_type, &hex(bytes)).unwrap()
    }

    #[test]
    fn encryption_matches_the_vectors_of_rfc_8009() {
        let vectors = [
            (
                KEY_128,
                0,
                "7E5895EAF2672435BAD817F545A37148",
                "EF85FB890BB8472F4DAB20394DCA781DAD877EDA39D50C870C0D5A0A8E48C718",
            ),
            (
                KEY_128,
                6,
                "7BCA285E2FD4130FB55B1A5C83BC5B24",
                "84D7F30754ED987BAB0BF3506BEB09CFB55402CEF7E6877CE99E247E52D16ED4421DFDF8976C",
            ),
            (
                KEY_128,
                16,
                "56AB21713FF62C0A1457200F6FA9948F",
                "3517D640F50DDC8AD3628722B3569D2AE07493FA8263254080EA65C1008E8FC295FB4852E7D83E1E7C48C37EEBE6B0D3",
            ),
            (
                KEY_128,
                21,
                "A7A4E29A4728CE10664FB64E49AD3FAC",
                "720F73B18D9859CD6CCB4346115CD336C70F58EDC0C4437C5573544C31C813BCE1E6D072C186B39A413C2F92CA9B8334A287FFCBFC",
            ),
            (
                KEY_256,
                0,
                "F764E9FA15C276478B2C7D0C4E5F58E4",
                "41F53FA5BFE7026D91FAF9BE959195A058707273A96A40F0A01960621AC612748B9BBFBE7EB4CE3C",
            ),
            (
                KEY_256,
                6,
                "B80D3251C1F6471494256FFE712D0B9A",
                "4ED7B37C2BCAC8F74F23C1CF07E62BC7B75FB3F637B9F559C7F664F69EAB7B6092237526EA0D1F61CB20D69D10F2",
            ),
        ];
        for (key, length, confounder, ciphertext) in vectors {
            let (key, ciphertext) = (sample_key(key), hex(ciphertext));
            let message: Vec<u8> = (0..length).collect();
            let confounder = hex(confounder).try_into().unwrap();
            assert_eq!(
                key.encrypt(Usage::Ticket, &confounder, &message).unwrap(),
                ciphertext
            );
            assert_eq!(key.decrypt(Usage::Ticket, &ciphertext), Some(message));
            assert_eq!(key.decrypt(Usage::Authenticator, &ciphertext), None);
        }
    }

    #[test]
    fn checksums_match_the_vectors_of_rfc_8009() {
        let message: Vec<u8> = (0..21).collect();
        for (key, checksum) in [
            (KEY_128, "D78367186643D67B411CBA9139FC1DEE"),
            (KEY_256, "45EE791567EEFCA37F4AC1E0222DE80D43C3BFA06699672A"),
        ] {
            assert_eq!(
                sample_key(key).checksum(Usage::Ticket, &[&message]),
                hex(checksum)
            );
        }
    }

    #[test]
    fn truncated_ciphertext_is_rejected() {
        let key = Key::new(EncryptionType::Aes256Sha1, &[7; 32]).unwrap();
        let ciphertext = key.encrypt(Usage::Ticket, &[1; 16], &[2; 40]).unwrap();
        for length in 0..ciphertext.len() {
            assert_eq!(key.decrypt(Usage::Ticket, &ciphertext[..length]), None);
        }
    }
}
