//! Writes a response as `etcdctl -w json` does, which is not protobuf's own JSON: integers and
//! enums are numbers, and fields keep their names and their order.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use prost::Name;
use prost_reflect::{DynamicMessage, ReflectMessage as _, Value};

use crate::logging::escape_controls;
use crate::proto::POOL;

pub(super) fn go_json<M: Name>(message: &M) -> String {
    let descriptor = POOL.get_message_by_name(&M::full_name());
    let mut dynamic = DynamicMessage::new(descriptor.expect("the pool has all messages"));
    let transcoded = dynamic.transcode_from(message);
    transcoded.expect("a message fits its descriptor");
    escape_controls(&of_value(&Value::Message(dynamic))).into_owned()
}

fn of_value(value: &Value) -> String {
    match value {
        Value::Message(message) => {
            let fields = message.fields();
            let fields = fields.map(|(it, value)| format!("\"{}\":{}", it.name(), of_value(value)));
            let object = format!("{{{}}}", Vec::from_iter(fields).join(","));
            // Go has a field for the `oneof` itself.
            match message.descriptor().name() {
                "ResponseOp" => format!("{{\"Response\":{object}}}"),
                _ => object,
            }
        }
        Value::List(items) => format!("[{}]", Vec::from_iter(items.iter().map(of_value)).join(",")),
        Value::Bytes(bytes) => format!("\"{}\"", BASE64_STANDARD.encode(bytes)),
        Value::String(text) => serde_json::Value::from(text.as_str()).to_string(),
        // The responses have no maps, so the rest are numbers, enums and booleans.
        scalar => scalar.to_string(),
    }
}
