//! A certificate before it is signed (RFC 5280, section 4).
//!
//! A draft starts as an ordinary leaf or CA, and a case changes the part that it tests.

use std::net::IpAddr;

use super::der::{
    BITS, Der, GENERALIZED_TIME, INTEGER, OCTETS, UTC_TIME, UTF8, field, flag, group, oid,
    sequence, set, value,
};
use super::keys::{Digest, Key};

/// The host name of an ordinary leaf.
pub const HOST: &str = "node.example.test";

pub const COMMON_NAME: &str = "2.5.4.3";
pub const ORGANIZATION: &str = "2.5.4.10";
pub const ALTERNATIVE_NAMES: &str = "2.5.29.17";
pub const BASIC_CONSTRAINTS: &str = "2.5.29.19";
pub const EXTENDED_USAGE: &str = "2.5.29.37";
pub const SERVER_AUTH: &str = "1.3.6.1.5.5.7.3.1";

#[derive(Clone)]
pub struct Draft {
    pub version: u8,
    pub serial: Vec<u8>,
    pub not_before: Der,
    pub not_after: Der,
    /// If this is empty, the case chooses a unique name.
    pub subject: Der,
    pub key: Key,
    /// How this certificate's key signs other certificates.
    pub digest: Digest,
    pub unique_id: Der,
    pub extensions: Vec<Extension>,
    pub has_wrong_signature: bool,
}

#[derive(Clone)]
pub struct Extension {
    id: &'static str,
    is_critical: bool,
    content: Der,
}

/// A certificate of the user `ann`, for [`HOST`] and 127.0.0.1.
pub fn leaf() -> Draft {
    Draft {
        subject: subject(&[attribute(COMMON_NAME, UTF8, "ann")]),
        extensions: vec![names(&[dns(HOST), ip("127.0.0.1")])],
        ..ca()
    }
}

pub fn ca() -> Draft {
    Draft {
        version: 3,
        serial: vec![1],
        not_before: value(UTC_TIME, "200101000000Z"),
        not_after: value(GENERALIZED_TIME, "21200101000000Z"),
        subject: Der::new(),
        key: Key::Ecdsa(256),
        digest: Digest::Sha(256),
        unique_id: Der::new(),
        extensions: vec![list(BASIC_CONSTRAINTS, &[flag(true)]).critical()],
        has_wrong_signature: false,
    }
}

impl Draft {
    /// Adds an extension, or replaces the one with the same id.
    pub fn with(mut self, extension: Extension) -> Draft {
        self.extensions.retain(|own| own.id != extension.id);
        self.extensions.push(extension);
        self
    }

    pub fn without_extensions(mut self) -> Draft {
        self.extensions.clear();
        self
    }

    pub fn signed_by(&self, issuer: &Draft) -> Der {
        let algorithm = issuer.key.identifier(issuer.digest);
        let extensions = Vec::from_iter(self.extensions.iter().map(Extension::encode));
        let body = sequence(&[
            match self.version {
                1 => Der::new(),
                later => group(0, &[value(INTEGER, [later - 1])]),
            },
            value(INTEGER, &self.serial),
            algorithm.clone(),
            issuer.subject.clone(),
            sequence(&[self.not_before.clone(), self.not_after.clone()]),
            self.subject.clone(),
            self.key.pair().public,
            self.unique_id.clone(),
            match extensions[..] {
                [] => Der::new(),
                _ => group(3, &[sequence(&extensions)]),
            },
        ]);

        let mut signature = issuer.key.signature(issuer.digest, &body);
        if self.has_wrong_signature {
            *signature.last_mut().unwrap() ^= 1;
        }
        sequence(&[body, algorithm, value(BITS, [vec![0], signature].concat())])
    }
}

impl Extension {
    pub fn critical(mut self) -> Extension {
        self.is_critical = true;
        self
    }

    fn encode(&self) -> Der {
        let content = value(OCTETS, &self.content);
        sequence(&[oid(self.id), flag(self.is_critical), content])
    }
}

pub fn extension(id: &'static str, content: Der) -> Extension {
    Extension {
        id,
        is_critical: false,
        content,
    }
}

/// An extension whose content is a sequence.
pub fn list(id: &'static str, items: &[Der]) -> Extension {
    extension(id, sequence(items))
}

pub fn names(items: &[Der]) -> Extension {
    list(ALTERNATIVE_NAMES, items)
}

pub fn email(address: &str) -> Der {
    field(1, address)
}

pub fn dns(name: &str) -> Der {
    field(2, name)
}

pub fn uri(text: &str) -> Der {
    field(6, text)
}

pub fn ip(address: &str) -> Der {
    match address.parse().unwrap() {
        IpAddr::V4(address) => field(7, address.octets()),
        IpAddr::V6(address) => field(7, address.octets()),
    }
}

/// A name with each attribute in a set of its own.
pub fn subject(attributes: &[Der]) -> Der {
    sequence(&Vec::from_iter(attributes.chunks(1).map(set)))
}

pub fn attribute(id: &str, tag: u8, text: impl AsRef<[u8]>) -> Der {
    sequence(&[oid(id), value(tag, text)])
}
