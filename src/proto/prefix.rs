//! gRPC's prefix of a message: a flag for compression, and the length in four bytes.

pub(crate) const PREFIX_BYTES: usize = 5;

/// The prefix of a message with `len` bytes.
///
/// # Panics
/// If `len` is 4 GiB or more. Every sender has a lower limit, which it checks first.
pub(crate) fn encode(is_compressed: bool, len: usize) -> [u8; PREFIX_BYTES] {
    let len = u32::try_from(len).expect("the sender has limited the message's size");
    let [a, b, c, d] = len.to_be_bytes();
    [u8::from(is_compressed), a, b, c, d]
}

/// The flag and the length of the first message. `None` if its prefix is incomplete.
pub(crate) fn decode(received: &[u8]) -> Option<(u8, usize)> {
    let [flag, len @ ..] = *received.first_chunk::<PREFIX_BYTES>()?;
    Some((flag, u32::from_be_bytes(len) as usize))
}
