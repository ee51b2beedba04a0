//! HTTP/2 frames as a client writes and reads them, independent of the server's code.

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const PRIORITY: u8 = 2;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) const ACK: u8 = 1;
pub(crate) const END_STREAM: u8 = 1;
pub(crate) const END_HEADERS: u8 = 4;
pub(crate) const PADDED: u8 = 8;

pub(crate) const INITIAL_WINDOW_SIZE: u8 = 4;
pub(crate) const DEFAULT_WINDOW: u32 = 65_535;
pub(crate) const MAX_PAYLOAD_BYTES: usize = 16 << 10;

pub(crate) struct Frame<'a> {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) id: u32,
    pub(crate) payload: &'a [u8],
}

/// Takes the first frame from `input`, if it is complete.
pub(crate) fn read<'a>(input: &mut &'a [u8]) -> Option<Frame<'a>> {
    let (header, rest) = input.split_at_checked(9)?;
    let (payload, rest) = rest.split_at_checked((number(header) >> 8) as usize)?;
    *input = rest;
    Some(Frame {
        kind: header[3],
        flags: header[4],
        id: number(&header[5..]),
        payload,
    })
}

pub(crate) fn number(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(bytes[..4].try_into().unwrap())
}

pub(crate) fn write(out: &mut Vec<u8>, kind: u8, flags: u8, id: u32, payload: &[u8]) {
    out.extend(&(payload.len() as u32).to_be_bytes()[1..]);
    out.extend([kind, flags]);
    out.extend(id.to_be_bytes());
    out.extend(payload);
}

pub(crate) fn frame(kind: u8, flags: u8, id: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut out, kind, flags, id, payload);
    out
}

/// The preface and the first SETTINGS.
pub(crate) fn greeting(stream_window: u32) -> Vec<u8> {
    [
        stele::internals::h2::PREFACE,
        &setting(INITIAL_WINDOW_SIZE, stream_window),
    ]
    .concat()
}

pub(crate) fn setting(name: u8, value: u32) -> Vec<u8> {
    frame(
        SETTINGS,
        0,
        0,
        &[&[0, name][..], &value.to_be_bytes()].concat(),
    )
}

pub(crate) fn window_update(id: u32, increment: u32) -> Vec<u8> {
    frame(WINDOW_UPDATE, 0, id, &increment.to_be_bytes())
}

pub(crate) fn cancel(id: u32) -> Vec<u8> {
    frame(RST_STREAM, 0, id, &[0, 0, 0, 8])
}

/// Encodes a header field that the receiver adds to its HPACK table. The byte 0xbe refers to the
/// newest field in that table.
pub(crate) fn literal(name: &str, value: &str) -> Vec<u8> {
    let mut field = vec![0x40];
    for text in [name, value] {
        field.push(text.len().min(127) as u8);
        let mut rest = text.len().checked_sub(127);
        while let Some(len) = rest {
            rest = (len >= 128).then_some(len / 128);
            field.push((len % 128) as u8 + rest.map_or(0, |_| 128));
        }
        field.extend(text.as_bytes());
    }
    field
}

/// Encodes the header block of a POST request with the scheme `http`.
pub(crate) fn post(path: &str, fields: &[(&str, &str)]) -> Vec<u8> {
    let mut block = [vec![0x83, 0x86], literal(":path", path)].concat();
    block.extend(fields.iter().flat_map(|(name, value)| literal(name, value)));
    block
}

/// Encodes a HEADERS frame, and as many CONTINUATION frames as the block needs.
pub(crate) fn headers(id: u32, flags: u8, block: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut next = (HEADERS, flags);
    let mut pieces = block.chunks(MAX_PAYLOAD_BYTES).peekable();
    while let Some(piece) = pieces.next() {
        let end = pieces.peek().map_or(END_HEADERS, |_| 0);
        write(&mut out, next.0, next.1 | end, id, piece);
        next = (CONTINUATION, 0);
    }
    out
}
