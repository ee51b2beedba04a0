//! Encrypts objects with AES-256-GCM, as streams.
//!
//! A sealed object is `stele-sealed-1` and a newline, a random salt of 32 bytes, and chunks. Each
//! chunk holds 1 MiB and a tag, and its number is its nonce. The last chunk is shorter, and may be
//! empty, so a truncated object is noticed. The object's key is derived with HKDF-SHA-256 from the
//! key file, the salt and the object's name, so objects cannot be exchanged.
//!
//! Without a key, bytes pass unchanged.

use std::path::Path;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use zeroize::Zeroizing;

const MAGIC: &[u8] = b"stele-sealed-1\n";
const SALT_BYTES: usize = 32;
const CHUNK_BYTES: usize = 1 << 20;
const TAG_BYTES: usize = 16;

/// The key is not stretched, so a short password would be easy to guess.
const MIN_KEY_BYTES: usize = 32;

/// The content of a key file.
pub(in crate::archive) struct ArchiveKey(Zeroizing<Vec<u8>>);

impl ArchiveKey {
    /// If the file is text, a byte order mark and the white space around the text are ignored.
    pub(in crate::archive) fn read(path: &Path) -> Result<ArchiveKey, String> {
        let content = std::fs::read(path).map(Zeroizing::new);
        let content =
            content.map_err(|error| format!("cannot read the key file {path:?}: {error}"))?;
        let key = match str::from_utf8(&content) {
            Ok(text) => text.trim_start_matches('\u{feff}').trim().as_bytes(),
            Err(_) => &content,
        };
        if key.len() < MIN_KEY_BYTES {
            return Err(format!(
                "the key in {path:?} has {} bytes, but needs at least {MIN_KEY_BYTES}; make one \
                 with `openssl rand -hex 32`",
                key.len()
            ));
        }
        Ok(ArchiveKey(key.to_vec().into()))
    }
}

struct Cipher {
    key: LessSafeKey,
    chunks: u128,
}

impl Cipher {
    fn new(key: &ArchiveKey, salt: &[u8], name: &str) -> Cipher {
        let secret = Salt::new(HKDF_SHA256, salt).extract(&key.0);
        let info = [name.as_bytes()];
        let key = secret.expand(&info, &AES_256_GCM);
        Cipher {
            key: LessSafeKey::new(UnboundKey::from(key.expect("HKDF can make 32 bytes"))),
            chunks: 0,
        }
    }

    fn next_nonce(&mut self) -> Nonce {
        let number = self.chunks.to_be_bytes();
        self.chunks += 1;
        Nonce::assume_unique_for_key(*number.last_chunk().expect("a nonce has 12 bytes"))
    }
}

/// Turns an object's content into its stored bytes.
pub(in crate::archive) struct Sealer {
    cipher: Option<Cipher>,
    chunk: Vec<u8>,
    /// The stored bytes so far. The caller may take them.
    pub(in crate::archive) output: Vec<u8>,
}

impl Sealer {
    pub(in crate::archive) fn new(key: Option<&ArchiveKey>, name: &str) -> Sealer {
        let salt: [u8; SALT_BYTES] = rand::random();
        Sealer {
            cipher: key.map(|key| Cipher::new(key, &salt, name)),
            chunk: Vec::new(),
            output: key.map_or(Vec::new(), |_| [MAGIC, &salt].concat()),
        }
    }

    pub(in crate::archive) fn push(&mut self, mut bytes: &[u8]) {
        if self.cipher.is_none() {
            return self.output.extend_from_slice(bytes);
        }
        while let Some(filling) = bytes.split_off(..CHUNK_BYTES - self.chunk.len()) {
            self.chunk.extend_from_slice(filling);
            self.seal_chunk();
        }
        self.chunk.extend_from_slice(bytes);
    }

    pub(in crate::archive) fn finish(mut self) -> Vec<u8> {
        // `push` seals every full chunk. An object that ended with one could not be decrypted.
        assert!(self.chunk.len() < CHUNK_BYTES, "the last chunk is short");
        self.seal_chunk();
        self.output
    }

    fn seal_chunk(&mut self) {
        if let Some(cipher) = &mut self.cipher {
            let nonce = cipher.next_nonce();
            let sealed = cipher
                .key
                .seal_in_place_append_tag(nonce, Aad::empty(), &mut self.chunk);
            sealed.expect("a chunk is far below GCM's limit");
            self.output.append(&mut self.chunk);
        }
    }
}

/// The reverse of [`Sealer`]. An error completes a sentence that begins with the object's name.
pub(in crate::archive) struct Opener {
    cipher: Option<Cipher>,
    pending: Vec<u8>,
}

impl Opener {
    /// `first` is the whole object, or at least its first kilobyte. Returns the bytes to push.
    pub(in crate::archive) fn new<'a>(
        key: Option<&ArchiveKey>,
        name: &str,
        first: &'a [u8],
    ) -> Result<(Opener, &'a [u8]), String> {
        let salt_and_chunks = first
            .strip_prefix(MAGIC)
            .and_then(|sealed| sealed.split_at_checked(SALT_BYTES));
        let (cipher, rest) = match (key, salt_and_chunks) {
            (None, None) => (None, first),
            (Some(key), Some((salt, rest))) => (Some(Cipher::new(key, salt, name)), rest),
            (None, Some(_)) => return Err("is encrypted; pass its key with --key-file".into()),
            (Some(_), None) => {
                return Err(
                    "is damaged or not encrypted; a plain archive needs no key file".into(),
                );
            }
        };
        let pending = Vec::new();
        Ok((Opener { cipher, pending }, rest))
    }

    /// Returns the content that is complete and authentic so far.
    pub(in crate::archive) fn push(&mut self, bytes: &[u8]) -> Result<Vec<u8>, String> {
        let Some(cipher) = &mut self.cipher else {
            return Ok(bytes.to_vec());
        };
        self.pending.extend_from_slice(bytes);
        let mut content = Vec::with_capacity(self.pending.len());
        let mut chunks = self.pending.chunks_exact_mut(CHUNK_BYTES + TAG_BYTES);
        for chunk in &mut chunks {
            content.extend_from_slice(open(cipher, chunk)?);
        }
        self.pending = chunks.into_remainder().to_vec();
        Ok(content)
    }

    pub(in crate::archive) fn finish(mut self) -> Result<Vec<u8>, String> {
        match &mut self.cipher {
            Some(cipher) => open(cipher, &mut self.pending).map(<[u8]>::to_vec),
            None => Ok(Vec::new()),
        }
    }
}

fn open<'a>(cipher: &mut Cipher, chunk: &'a mut [u8]) -> Result<&'a [u8], String> {
    let nonce = cipher.next_nonce();
    match cipher.key.open_in_place(nonce, Aad::empty(), chunk) {
        Ok(content) => Ok(content),
        Err(_) => Err("cannot be decrypted: the key is wrong, or the object is damaged".into()),
    }
}

pub(in crate::archive) fn is_sealed(stored: &[u8]) -> bool {
    stored.starts_with(MAGIC)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(content: &[u8]) -> Result<ArchiveKey, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        ArchiveKey::read(file.path())
    }

    fn opened(key: &ArchiveKey, name: &str, stored: &[u8]) -> Option<Vec<u8>> {
        let (mut opener, rest) = Opener::new(Some(key), name, stored).ok()?;
        let mut content = Vec::new();
        for piece in rest.chunks(700_000) {
            content.extend(opener.push(piece).ok()?);
        }
        Some([content, opener.finish().ok()?].concat())
    }

    #[test]
    fn only_the_whole_object_opens_with_its_key_and_name() {
        let right = key(&[0xff; 32]).unwrap();
        let wrong = key(&[0xfe; 32]).unwrap();
        for length in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, 2 * CHUNK_BYTES + 1] {
            let content = vec![7; length];
            let mut sealer = Sealer::new(Some(&right), "a");
            content.chunks(300_000).for_each(|piece| sealer.push(piece));
            let mut stored = sealer.finish();
            assert!(opened(&right, "a", &stored) == Some(content), "{length}");
            assert!(opened(&wrong, "a", &stored).is_none());
            assert!(opened(&right, "b", &stored).is_none());
            let without_last_chunk = stored.len() - length % CHUNK_BYTES - TAG_BYTES;
            for end in [without_last_chunk, stored.len() - 1] {
                assert!(opened(&right, "a", &stored[..end]).is_none());
            }
            stored[MAGIC.len() + SALT_BYTES] ^= 1;
            assert!(opened(&right, "a", &stored).is_none());
        }
    }

    #[test]
    fn an_editor_does_not_change_a_key() {
        let text = "0123456789abcdef".repeat(2);
        for file in [format!("{text}\n"), format!("\u{feff} {text}\r\n\r\n")] {
            assert_eq!(*key(file.as_bytes()).unwrap().0, text.as_bytes());
        }
        assert!(key(b"secret\n").err().unwrap().contains("has 6 bytes"));
    }
}
