//! Sends the status that ends a call, byte for byte as grpc-go does.
//!
//! gRPC allows other forms, but some clients, such as Erlang's eetcd, compare these fields literally.

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tonic::Status;

use super::io::CallIo;

pub(super) fn send_success(transport: &mut impl CallIo, content_type: &[u8]) {
    send_fields(transport, 200, content_type, b"0", b"");
}

/// `http_status` and `content_type` are used only if no headers were sent yet.
pub(super) fn send(
    transport: &mut impl CallIo,
    http_status: u16,
    content_type: &[u8],
    status: &Status,
) {
    let code = i32::from(status.code()).to_string();
    let text = escape(status.message());
    send_fields(
        transport,
        http_status,
        content_type,
        code.as_bytes(),
        text.as_bytes(),
    );
}

fn send_fields(
    transport: &mut impl CallIo,
    http_status: u16,
    content_type: &[u8],
    code: &[u8],
    text: &[u8],
) {
    let code = ("grpc-status", code);
    let text = ("grpc-message", text);
    if transport.has_begun() {
        transport.finish(&[code, text]);
    } else {
        transport.refuse(http_status, &[("content-type", content_type), code, text]);
    }
}

/// Percent-encodes `%` and every byte outside printable ASCII. A space stays a space.
fn escape(text: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_percent_signs_and_unprintable_bytes_are_escaped() {
        let printable = r##"election: no leader "#<>`?{}~"##;
        assert_eq!(escape(printable), printable);
        assert_eq!(escape("5%\n\u{7f}é"), "5%25%0A%7F%C3%A9");
    }
}
