//! Decodes the Huffman code of header strings (RFC 7541, appendix B).
//!
//! This is a canonical Huffman code: when the codes are sorted by length and then by symbol,
//! each code can be computed from the previous code. The code lengths are therefore enough to
//! rebuild all codes.

use std::sync::LazyLock;

/// The code length in bits of each byte value. The last entry is for end-of-string (EOS).
#[rustfmt::skip]
const LENGTHS: [u8; 257] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28,
    28, 28, 28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5,
    6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5,
    6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23,
    23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22, 21, 20,
    22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22,
    22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19, 21, 26,
    27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25,
    25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26, 30,
];

#[derive(Clone, Copy)]
struct Code {
    /// The code's bits, left-aligned.
    bits: u32,
    len: u8,
    symbol: u16,
}

struct CodeTable {
    ascending: Vec<Code>,
    /// A lookup table for codes of up to eight bits, which include all letters and digits.
    by_first_byte: [Code; 256],
}

static TABLE: LazyLock<CodeTable> = LazyLock::new(|| {
    let mut symbols: Vec<(u8, u16)> = LENGTHS.into_iter().zip(0..).collect();
    symbols.sort_unstable();
    let mut ascending = Vec::new();
    let mut bits = 0_u32;
    for (len, symbol) in symbols {
        ascending.push(Code { bits, len, symbol });
        bits = bits.wrapping_add(1 << (32 - len));
    }
    CodeTable {
        by_first_byte: std::array::from_fn(|byte| search(&ascending, (byte as u32) << 24)),
        ascending,
    }
});

/// The code that `bits` begins with.
fn search(ascending: &[Code], bits: u32) -> Code {
    ascending[ascending.partition_point(|code| code.bits <= bits) - 1]
}

/// Appends the decoded string. Fails on the EOS symbol and on invalid padding.
pub(super) fn decode(mut input: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let table = &*TABLE;
    // `bits` holds the undecoded bits, left-aligned. `count` says how many there are.
    let (mut bits, mut count) = (0_u64, 0_u8);
    loop {
        while count <= 56
            && let Some(byte) = input.split_off_first()
        {
            bits |= u64::from(*byte) << (56 - count);
            count += 8;
        }
        let mut code = table.by_first_byte[(bits >> 56) as usize];
        if code.len > 8 {
            code = search(&table.ascending, (bits >> 32) as u32);
        }
        if code.len > count {
            // The rest must be padding: at most seven bits, all set to 1.
            return (count < 8 && bits.leading_ones() == u32::from(count)).then_some(());
        }
        out.push(u8::try_from(code.symbol).ok()?);
        bits <<= code.len;
        count -= code.len;
    }
}
