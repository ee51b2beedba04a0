// Recognises the objects that kube-apiserver stores. Only the fields that all kinds share are
// decoded, because the schemas for all other fields would take megabytes.

import { decode, encode } from "./bytes.js";
import { label } from "./format.js";

const PROTOBUF_MAGIC = "k8s\0";
const [VARINT, LENGTH_DELIMITED] = [0, 2];

/** @param {Bytes} value @returns {Record<string, string> | undefined} */
export function kubernetesObject(value) {
  const provider = /^k8s:enc:(\w+:v\d+):/.exec(value)?.[1];
  if (provider) return { "Encrypted with": provider };
  const found = value.startsWith(PROTOBUF_MAGIC) ? fromProtobuf(value) : fromJson(value);
  const [Kind, version, Name, Namespace] = found.map((bytes) => label(bytes ?? ""));
  return Kind && version ? { Kind, "API version": version, Name, Namespace } : undefined;
}

/**
 * Built-in kinds are stored as a `runtime.Unknown` that holds a `TypeMeta` and the encoded object.
 * @param {Bytes} value
 */
function fromProtobuf(value) {
  const envelope = fieldsOf(value.slice(PROTOBUF_MAGIC.length));
  const type = fieldsOf(envelope.get(1));
  const metadata = fieldsOf(fieldsOf(envelope.get(2)).get(1));
  return [type.get(2), type.get(1), metadata.get(1), metadata.get(3)];
}

/**
 * Custom resources are stored as JSON.
 * @param {Bytes} value
 */
function fromJson(value) {
  try {
    const { kind, apiVersion, metadata } = JSON.parse(decode(value));
    return [kind, apiVersion, metadata.name, metadata.namespace ?? ""].map(encode);
  } catch {
    return [];
  }
}

/** Maps field numbers to strings and nested messages. Stops at the first unreadable field. */
function fieldsOf(message = "") {
  /** @type {Map<number, Bytes>} */
  const fields = new Map();
  let position = 0;
  function varint() {
    let number = 0;
    for (let weight = 1; position < message.length; weight *= 128) {
      const byte = message.charCodeAt(position++);
      number += (byte % 128) * weight;
      if (byte < 128) break;
    }
    return number;
  }
  while (position < message.length) {
    const [tag, length] = [varint(), varint()];
    if (tag % 8 === VARINT) continue;
    if (tag % 8 !== LENGTH_DELIMITED || position + length > message.length) break;
    fields.set(tag >> 3, message.slice(position, position + length));
    position += length;
  }
  return fields;
}
