//! Header compression (RFC 7541). Decoding a field from a header table does not allocate.

use std::collections::VecDeque;

use super::frame::{ErrorCode, Violation};
use super::head::{FIELD_OVERHEAD_BYTES, Head, has_valid_characters};
use super::huffman;
use super::limits::MAX_BLOCK_BYTES;

/// The default size of a dynamic table, which this server never raises.
const TABLE_BYTES: usize = 4096;

// The high bits of an instruction's first byte give its type. The low bits begin an integer.
const INDEXED: u8 = 0x80;
const INSERT: u8 = 0x40;
const RESIZE: u8 = 0x20;

const UNDECODABLE: Violation = ErrorCode::Compression.because("undecodable header block");
pub(super) const BLOCK_TOO_LARGE: Violation =
    ErrorCode::EnhanceYourCalm.because("header fields exceed 1 MiB");

/// RFC 7541, appendix A.
#[rustfmt::skip]
static STATIC_TABLE: [(&str, &str); 61] = [
    (":authority", ""), (":method", "GET"), (":method", "POST"), (":path", "/"),
    (":path", "/index.html"), (":scheme", "http"), (":scheme", "https"), (":status", "200"),
    (":status", "204"), (":status", "206"), (":status", "304"), (":status", "400"),
    (":status", "404"), (":status", "500"), ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"), ("accept-language", ""), ("accept-ranges", ""),
    ("accept", ""), ("access-control-allow-origin", ""), ("age", ""), ("allow", ""),
    ("authorization", ""), ("cache-control", ""), ("content-disposition", ""),
    ("content-encoding", ""), ("content-language", ""), ("content-length", ""),
    ("content-location", ""), ("content-range", ""), ("content-type", ""), ("cookie", ""),
    ("date", ""), ("etag", ""), ("expect", ""), ("expires", ""), ("from", ""), ("host", ""),
    ("if-match", ""), ("if-modified-since", ""), ("if-none-match", ""), ("if-range", ""),
    ("if-unmodified-since", ""), ("last-modified", ""), ("link", ""), ("location", ""),
    ("max-forwards", ""), ("proxy-authenticate", ""), ("proxy-authorization", ""), ("range", ""),
    ("referer", ""), ("refresh", ""), ("retry-after", ""), ("server", ""), ("set-cookie", ""),
    ("strict-transport-security", ""), ("transfer-encoding", ""), ("user-agent", ""), ("vary", ""),
    ("via", ""), ("www-authenticate", ""),
];

struct TableEntry {
    name_and_value: Box<[u8]>,
    name_len: usize,
    is_valid: bool,
}

impl TableEntry {
    fn field(&self) -> (&[u8], &[u8]) {
        self.name_and_value.split_at(self.name_len)
    }

    fn size_bytes(&self) -> usize {
        self.name_and_value.len() + FIELD_OVERHEAD_BYTES
    }
}

/// Decodes the header blocks of one connection. It must be given every block, in order.
pub struct HeaderDecoder {
    /// Newest first.
    table: VecDeque<TableEntry>,
    table_bytes: usize,
    max_table_bytes: usize,
    /// Name and value of the literal being decoded.
    literal: Vec<u8>,
}

impl Default for HeaderDecoder {
    fn default() -> HeaderDecoder {
        HeaderDecoder {
            table: VecDeque::new(),
            table_bytes: 0,
            max_table_bytes: TABLE_BYTES,
            literal: Vec::new(),
        }
    }
}

impl HeaderDecoder {
    /// Replaces the fields of `head` with those of `block`.
    ///
    /// # Errors
    /// If the block is invalid or far too large. The decoder is then unusable.
    pub fn decode(&mut self, mut block: &[u8], head: &mut Head) -> Result<(), Violation> {
        head.clear();
        // A block may begin with up to two table size updates (RFC 7541, 4.2). `decode_field`
        // rejects any further update.
        for _ in 0..2 {
            if matches!(block, [RESIZE..INSERT, ..]) {
                let size = read_integer(&mut block, 5).filter(|size| *size <= TABLE_BYTES);
                self.max_table_bytes = size.ok_or(UNDECODABLE)?;
                self.evict();
            }
        }
        while !block.is_empty() {
            self.decode_field(&mut block, head).ok_or(UNDECODABLE)?;
            if head.size_bytes > MAX_BLOCK_BYTES {
                return Err(BLOCK_TOO_LARGE);
            }
        }
        Ok(())
    }

    fn decode_field(&mut self, block: &mut &[u8], head: &mut Head) -> Option<()> {
        let inserts = match block[0] {
            INDEXED.. => {
                let (name, value, is_valid) = look_up(&self.table, read_integer(block, 7)?)?;
                head.is_malformed |= !is_valid;
                head.push(name, value);
                return Some(());
            }
            INSERT..INDEXED => true,
            RESIZE..INSERT => return None,
            ..RESIZE => false,
        };
        match read_integer(block, if inserts { 6 } else { 4 })? {
            0 => read_string(block, &mut self.literal)?,
            index => self.literal.extend(look_up(&self.table, index)?.0),
        }
        let name_len = self.literal.len();
        read_string(block, &mut self.literal)?;
        let (name, value) = self.literal.split_at(name_len);
        let is_valid = has_valid_characters(name, value);
        head.is_malformed |= !is_valid;
        head.push(name, value);
        if inserts {
            let entry = TableEntry {
                name_and_value: self.literal[..].into(),
                name_len,
                is_valid,
            };
            self.table_bytes += entry.size_bytes();
            self.table.push_front(entry);
            self.evict();
        }
        self.literal.clear();
        self.literal.shrink_to(TABLE_BYTES);
        Some(())
    }

    fn evict(&mut self) {
        while self.table_bytes > self.max_table_bytes
            && let Some(oldest) = self.table.pop_back()
        {
            self.table_bytes -= oldest.size_bytes();
        }
    }
}

/// The name and value at an index, and whether their characters are valid.
fn look_up(table: &VecDeque<TableEntry>, index: usize) -> Option<(&[u8], &[u8], bool)> {
    if let Some((name, value)) = STATIC_TABLE.get(index.checked_sub(1)?) {
        return Some((name.as_bytes(), value.as_bytes(), true));
    }
    let entry = table.get(index - 1 - STATIC_TABLE.len())?;
    let (name, value) = entry.field();
    Some((name, value, entry.is_valid))
}

fn read_integer(block: &mut &[u8], prefix_bits: u8) -> Option<usize> {
    let mask = (1 << prefix_bits) - 1;
    let mut integer = usize::from(*block.split_off_first()?) & mask;
    if integer < mask {
        return Some(integer);
    }
    // Read at most 28 more bits, which is enough for any length that the limits allow.
    for shift in [0, 7, 14, 21] {
        let byte = *block.split_off_first()?;
        integer += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(integer);
        }
    }
    None
}

fn read_string(block: &mut &[u8], out: &mut Vec<u8>) -> Option<()> {
    let is_huffman = *block.first()? >= 0x80;
    let len = read_integer(block, 7)?;
    let string = block.split_off(..len)?;
    if is_huffman {
        return huffman::decode(string, out);
    }
    out.extend_from_slice(string);
    Some(())
}

/// Encodes response headers. Responses repeat a few short fields, so the encoder tracks only the
/// newest entries of the client's table, and does not use Huffman coding.
#[derive(Default)]
pub(super) struct HeaderEncoder {
    /// The fields most recently added to the client's table, newest first. Together they fit into a
    /// table of the default size, so the client has not evicted any of them.
    recent: VecDeque<(Vec<u8>, Vec<u8>)>,
    is_table_off: bool,
    must_announce_resize: bool,
}

impl HeaderEncoder {
    const MAX_RECENT: usize = 16;
    const MAX_RECENT_BYTES: usize = TABLE_BYTES / Self::MAX_RECENT - FIELD_OVERHEAD_BYTES;

    /// If the client shrinks its dynamic table, all later fields are sent as literals.
    pub(super) fn set_table_size(&mut self, size_bytes: usize) {
        if size_bytes < TABLE_BYTES {
            self.recent.clear();
            self.is_table_off = true;
            self.must_announce_resize = true;
        }
    }

    /// Begins a header block. `status` is `None` for trailers.
    pub(super) fn begin(&mut self, status: Option<u16>, out: &mut Vec<u8>) {
        if std::mem::take(&mut self.must_announce_resize) {
            out.push(RESIZE);
        }
        match status {
            Some(200) => out.push(INDEXED | 8),
            Some(status) => self.encode(b":status", status.to_string().as_bytes(), out),
            None => {}
        }
    }

    pub(super) fn encode(&mut self, name: &[u8], value: &[u8], out: &mut Vec<u8>) {
        let is_same = |field: &(Vec<u8>, Vec<u8>)| field.0 == name && field.1 == value;
        if let Some(age) = self.recent.iter().position(is_same) {
            return out.push(INDEXED | (STATIC_TABLE.len() + 1 + age) as u8);
        }
        if self.is_table_off || name.len() + value.len() > Self::MAX_RECENT_BYTES {
            out.push(0);
        } else {
            out.push(INSERT);
            self.recent.truncate(Self::MAX_RECENT - 1);
            self.recent.push_front((name.to_vec(), value.to_vec()));
        }
        write_string(name, out);
        write_string(value, out);
    }
}

fn write_string(string: &[u8], out: &mut Vec<u8>) {
    out.push(string.len().min(0x7f) as u8);
    if let Some(mut rest) = string.len().checked_sub(0x7f) {
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }
    out.extend_from_slice(string);
}
