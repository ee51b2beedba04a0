//! The gateway's JSON. An input is the name of a request type, and a body as the second part.
//!
//! An accepted body must be JSON for `serde_json` too, and end where the splitter says. Its message
//! must survive a round trip through our JSON and through prost-reflect's.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost::Message as _;
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor};
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};
use stele::internals::{read_json, split_json, write_json};

use super::{SEPARATOR, Target, parts};

pub(super) const TARGET: Target = Target { seeds, check };

static REQUESTS: LazyLock<BTreeMap<Vec<u8>, MessageDescriptor>> = LazyLock::new(|| {
    let mut requests = BTreeMap::new();
    for service in stele::internals::proto::POOL.services() {
        for method in service.methods() {
            requests.insert(method.input().full_name().into(), method.input());
        }
    }
    requests
});

fn check(input: &[u8]) -> bool {
    let mut parts = parts(input);
    let descriptor = parts.next().and_then(|name| REQUESTS.get(name));
    let (Some(descriptor), Some(body)) = (descriptor, parts.next()) else {
        return false;
    };
    let values = split_json(body, 1 + body.len() % 16);
    let Ok(encoded) = read_json(descriptor, body) else {
        return false;
    };
    if !body.is_empty() {
        let mut theirs = serde_json::Deserializer::from_slice(body).into_iter::<IgnoredAny>();
        theirs.next().unwrap().expect("an accepted body is JSON");
        assert_eq!(values[0], body[..theirs.byte_offset()].trim_ascii_start());
    }

    let decode = |encoded: &[u8]| DynamicMessage::decode(descriptor.clone(), encoded);
    let message = match decode(&encoded) {
        // The gateway allows deeper transactions than prost, and leaves them to the service.
        Err(error) if error.to_string().contains("recursion limit") => return false,
        decoded => decoded.expect("the result is valid protobuf"),
    };
    let canonical = message.encode_to_vec();
    let mut texts = vec![serde_json::to_vec(&message).unwrap()];
    // The writer lacks packed lists, which no response has.
    texts.extend(write_json(descriptor, &canonical).ok());
    for text in texts {
        let again = decode(&read_json(descriptor, &text).unwrap()).unwrap();
        assert_eq!(again.encode_to_vec(), canonical, "{}", text.escape_ascii());
    }
    true
}

fn seeds() -> Vec<Vec<u8>> {
    const UNUSUAL: &str = r#" {"key":"-_8","rangeEnd":"\u0059Q","limit":1.5e3,"sortOrder":2,
        "revision":null,"x":[{"\ud83d\ude00":false},-0.5E-7]} {}"#;
    let mut seeds = vec![[b"etcdserverpb.RangeRequest", SEPARATOR, UNUSUAL.as_bytes()].concat()];
    for (name, descriptor) in &*REQUESTS {
        for choice in 0..4 {
            let body = example(descriptor, choice, 3).to_string();
            seeds.push([name, SEPARATOR, body.as_bytes()].concat());
        }
    }
    seeds.dedup();
    seeds
}

/// A message with all fields set. `choice` selects the field of each oneof.
fn example(descriptor: &MessageDescriptor, choice: usize, depth: usize) -> Value {
    let mut object = Map::new();
    for field in descriptor.fields() {
        if let Some(oneof) = field.containing_oneof()
            && oneof.fields().nth(choice % oneof.fields().len()).as_ref() != Some(&field)
        {
            continue;
        }
        let value = match field.kind() {
            Kind::Message(_) if depth == 0 => continue,
            Kind::Message(inner) => example(&inner, choice, depth - 1),
            Kind::Enum(names) => json!(names.values().last().unwrap().name()),
            Kind::Bool => json!(true),
            Kind::Bytes => json!("+/8="),
            Kind::String => json!("é\n"),
            Kind::Int64 => json!(i64::MIN.to_string()),
            Kind::Uint64 => json!(u64::MAX),
            _ => json!(7),
        };
        let value = if field.is_list() {
            json!([value])
        } else {
            value
        };
        object.insert(field.name().to_owned(), value);
    }
    object.into()
}
