//! Writes a response as `etcdctl -w json` does.

use std::slice;

use prost::Name;

use crate::api::web::gateway::writer::{self, Style};
use crate::proto::POOL;

/// Appends the messages, with commas between them.
pub(super) fn append_go_json<M: Name>(messages: &[M], text: &mut Vec<u8>) {
    let descriptor = POOL.get_message_by_name(&M::full_name());
    let descriptor = descriptor.expect("the pool has all messages");
    for (position, message) in messages.iter().enumerate() {
        if position > 0 {
            text.push(b',');
        }
        let written = writer::write(&descriptor, &message.encode_to_vec(), Style::Etcdctl, text);
        written.expect("a message fits its descriptor");
    }
}

pub(super) fn go_json(message: &impl Name) -> String {
    let mut text = Vec::new();
    append_go_json(slice::from_ref(message), &mut text);
    String::from_utf8(text).expect("JSON is UTF-8")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::client::etcdserverpb::response_op::Response;
    use crate::proto::client::etcdserverpb::{PutResponse, ResponseOp, StatusResponse};
    use crate::proto::client::mvccpb::event::EventType;
    use crate::proto::client::mvccpb::{Event, KeyValue};

    #[test]
    fn integers_and_enums_are_numbers() {
        let pair = KeyValue {
            key: "a".into(),
            lease: i64::MIN,
            ..KeyValue::default()
        };
        let event = Event {
            r#type: EventType::Delete.into(),
            kv: Some(pair),
            prev_kv: None,
        };
        let expected = r#"{"type":1,"kv":{"key":"YQ==","lease":-9223372036854775808}}"#;
        assert_eq!(go_json(&event), expected);
    }

    #[test]
    fn an_operation_has_a_field_for_its_oneof() {
        let operation = ResponseOp {
            response: Some(Response::ResponsePut(PutResponse::default())),
        };
        assert_eq!(go_json(&operation), r#"{"Response":{"response_put":{}}}"#);
    }

    #[test]
    fn a_string_cannot_control_a_terminal() {
        let status = StatusResponse {
            errors: vec!["é\u{9b}".to_owned(), "\u{202e}".to_owned()],
            ..StatusResponse::default()
        };
        assert_eq!(go_json(&status), r#"{"errors":["é\u009b","\u202e"]}"#);
    }
}
