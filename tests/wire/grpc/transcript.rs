//! Describes a server's frames in lines of text that can be compared between servers.
//!
//! The lines leave out what differs between two runs of one server: the bytes of messages, and
//! where a long message is cut. They also leave out flow control and pings, which HTTP/2 libraries
//! handle without their callers.

use std::collections::BTreeMap;

use crate::frames::{self, Frame, MAX_PAYLOAD_BYTES};

const PREFIX_BYTES: usize = 5;

/// The settings of HTTP/2 from number 1 on, with their defaults.
const SETTINGS: [(&str, Option<u32>); 6] = [
    ("header table", Some(4096)),
    ("push", Some(1)),
    ("streams", None),
    ("stream window", Some(frames::DEFAULT_WINDOW)),
    ("frame size", Some(MAX_PAYLOAD_BYTES as u32)),
    ("header list", None),
];

#[derive(Default)]
pub struct Transcript {
    pub lines: Vec<String>,
    pub streams: BTreeMap<u32, StreamProgress>,
    /// The server's first settings, without those that repeat a default.
    pub settings: Option<String>,
    pub acknowledged_settings: usize,
    decoder: Decoder,
}

struct Decoder(loona_hpack::Decoder<'static>);

impl Default for Decoder {
    fn default() -> Decoder {
        Decoder(loona_hpack::Decoder::new())
    }
}

#[derive(Default)]
pub struct StreamProgress {
    pub messages: usize,
    pub data_bytes: usize,
    pub has_ended: bool,
    /// The part of a message that has arrived, and in how many frames.
    partial: Vec<u8>,
    partial_frames: usize,
}

impl Transcript {
    pub fn add(&mut self, frame: &Frame<'_>) {
        match frame.kind {
            frames::HEADERS => self.add_headers(frame),
            frames::DATA => self.add_data(frame),
            frames::RST_STREAM => {
                self.streams.entry(frame.id).or_default().has_ended = true;
                let code = frames::number(frame.payload);
                self.lines.push(format!("RST_STREAM {code}"));
            }
            frames::GOAWAY => {
                let last_id = frames::number(frame.payload);
                let code = frames::number(&frame.payload[4..]);
                let text = String::from_utf8_lossy(&frame.payload[8..]);
                let line = format!("GOAWAY {code} after stream {last_id}: {text:?}");
                self.lines.push(line);
            }
            frames::SETTINGS if frame.flags & frames::ACK != 0 => self.acknowledged_settings += 1,
            frames::SETTINGS => {
                self.settings
                    .get_or_insert(describe_settings(frame.payload));
            }
            frames::WINDOW_UPDATE | frames::PING => {}
            kind => self.lines.push(format!("a frame of type {kind}")),
        }
    }

    fn add_headers(&mut self, frame: &Frame<'_>) {
        let mut fields = Vec::new();
        for (name, value) in self.decoder.0.decode(frame.payload).unwrap() {
            let name = String::from_utf8(name).unwrap();
            let value = String::from_utf8(value).unwrap();
            fields.push(format!("{name}={value}"));
        }

        let is_last = frame.flags & frames::END_STREAM != 0;
        self.streams.entry(frame.id).or_default().has_ended |= is_last;
        let kind = if is_last { "last HEADERS" } else { "HEADERS" };
        self.lines.push(format!("{kind} {}", fields.join(" | ")));
    }

    fn add_data(&mut self, frame: &Frame<'_>) {
        let stream = self.streams.entry(frame.id).or_default();
        stream.data_bytes += frame.payload.len();
        stream.partial.extend(frame.payload);
        stream.partial_frames += 1;

        while let Some(len) = stream.take_message() {
            let frames = std::mem::take(&mut stream.partial_frames);
            let line = if frames == 0 || !stream.partial.is_empty() {
                "a message that shares a frame".to_owned()
            } else if len > MAX_PAYLOAD_BYTES {
                "a long message".to_owned()
            } else if frames > 1 {
                format!("a message in {frames} frames")
            } else {
                "a message".to_owned()
            };
            self.lines.push(line);
        }

        if frame.flags & frames::END_STREAM != 0 {
            stream.has_ended = true;
            self.lines.push("last DATA".to_owned());
        } else if frame.payload.is_empty() {
            self.lines.push("empty DATA".to_owned());
        }
    }
}

impl StreamProgress {
    /// Removes a complete message, and returns its length with the prefix.
    fn take_message(&mut self) -> Option<usize> {
        let prefix = self.partial.get(..PREFIX_BYTES)?;
        let len = PREFIX_BYTES + frames::number(&prefix[1..]) as usize;
        if self.partial.len() < len {
            return None;
        }

        self.partial.drain(..len);
        self.messages += 1;
        Some(len)
    }
}

fn describe_settings(payload: &[u8]) -> String {
    let mut described = Vec::new();
    for setting in payload.chunks(6) {
        let number = usize::from(setting[1]);
        let value = frames::number(&setting[2..]);
        match SETTINGS.get(number - 1) {
            Some((_, default)) if *default == Some(value) => {}
            Some((name, _)) => described.push(format!("{name}={value}")),
            None => described.push(format!("setting {number}={value}")),
        }
    }
    described.sort();
    format!("SETTINGS [{}]", described.join(" | "))
}

#[test]
fn shared_and_split_frames_are_told_from_whole_ones() {
    let message = [0, 0, 0, 0, 2, 8, 1];
    let stream = message.repeat(2);
    let describe = |cuts: &[usize]| {
        let mut transcript = Transcript::default();
        for ends in cuts.windows(2) {
            transcript.add(&Frame {
                kind: frames::DATA,
                flags: 0,
                id: 1,
                payload: &stream[ends[0]..ends[1]],
            });
        }
        transcript.lines.join("; ")
    };

    assert_eq!(describe(&[0, 7, 14]), "a message; a message");
    assert_eq!(describe(&[0, 5, 7, 14]), "a message in 2 frames; a message");
    for cuts in [&[0, 14][..], &[0, 9, 14]] {
        assert!(describe(cuts).starts_with("a message that shares a frame"));
    }
}
