//! The minimal DER support that key stores need: reading and writing sequences of elements.

/// Encodes a DER element.
pub fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut written = vec![tag];
    let len = content.len().to_be_bytes();
    let len: Vec<u8> = len.into_iter().skip_while(|byte| *byte == 0).collect();
    match (content.len(), u8::try_from(len.len())) {
        (short, _) if short < 0x80 => written.extend(u8::try_from(short)),
        (_, Ok(bytes)) => {
            written.push(0x80 | bytes);
            written.extend(len);
        }
        _ => {}
    }
    written.extend(content);
    written
}

/// The remaining input.
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], String> {
        let (taken, rest) = self
            .0
            .split_at_checked(len)
            .ok_or("the data is truncated")?;
        self.0 = rest;
        Ok(taken)
    }

    pub fn number(&mut self, bytes: usize) -> Result<usize, String> {
        let taken = self.take(bytes)?.iter();
        Ok(taken.fold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    /// Reads a field with a length prefix of `bytes` bytes.
    pub fn field(&mut self, bytes: usize) -> Result<&'a [u8], String> {
        let len = self.number(bytes)?;
        self.take(len)
    }

    /// Reads the next DER element, including its tag and length.
    pub fn element(&mut self) -> Result<&'a [u8], String> {
        let before = self.0;
        self.der()?;
        let len = before.len() - self.0.len();
        before
            .get(..len)
            .ok_or_else(|| "the data is truncated".to_owned())
    }

    /// Reads the content of the next DER element.
    pub fn der(&mut self) -> Result<&'a [u8], String> {
        self.take(1)?;
        let len = match self.number(1)? {
            long if long > 0x84 => return Err("invalid DER length".to_owned()),
            long if long > 0x80 => self.number(long - 0x80)?,
            short => short,
        };
        self.take(len)
    }
}
