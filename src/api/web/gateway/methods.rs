//! Finds the method that a path calls. The paths come from the table in `proto/methods.rs`.
//!
//! A test compares [`PATHS`] with etcd's API. The message types come from the protobuf descriptors.

use std::collections::HashMap;
use std::sync::LazyLock;

use http::Uri;
use prost_reflect::MessageDescriptor;

use crate::proto::{self, with_methods};

macro_rules! paths {
    ($({
        $service:literal, $name:literal, $cardinality:ident, $field:ident, $function:ident,
        $right:ident, $audit:ident, $console:ident, [$($path:literal),*]
    })*) => {
        /// Each path below `/v3/`, with the full name of its method.
        pub(super) const PATHS: &[(&str, &str)] = &[$($(($path, concat!($service, ".", $name)),)*)*];
    };
}

with_methods!(paths);

pub(in crate::api::web) struct GatewayMethod {
    /// `/package.Service/Method`.
    pub(super) uri: Uri,
    pub(super) input: MessageDescriptor,
    pub(super) output: MessageDescriptor,
    pub(super) is_client_streaming: bool,
    pub(super) is_server_streaming: bool,
}

impl GatewayMethod {
    /// Looks up `package.Service.Method` in the descriptors.
    pub(in crate::api::web) fn named(name: &str) -> Option<GatewayMethod> {
        let (service, name) = name.rsplit_once('.')?;
        let service = proto::POOL.get_service_by_name(service)?;
        let method = service.methods().find(|each| each.name() == name)?;
        Some(GatewayMethod {
            uri: format!("/{}/{name}", service.full_name()).parse().ok()?,
            input: method.input(),
            output: method.output(),
            is_client_streaming: method.is_client_streaming(),
            is_server_streaming: method.is_server_streaming(),
        })
    }
}

static METHODS: LazyLock<HashMap<&'static str, GatewayMethod>> = LazyLock::new(|| {
    let method = |&(path, name)| (path, GatewayMethod::named(name).expect("the method exists"));
    PATHS.iter().map(method).collect()
});

/// Looks up a path without its `/v3/` prefix.
pub(super) fn find(path: &str) -> Option<&'static GatewayMethod> {
    METHODS.get(path)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn paths_are_those_of_etcd() {
        let mut expected = BTreeSet::new();
        for line in include_str!("../../../../tests/data/api.tsv").lines() {
            // An RPC's row has its name in column 2, and paths like `POST /v3/kv/put body=*`.
            for rule in line.split("POST /v3/").skip(1) {
                let (path, _) = rule.split_once(" body=*").unwrap();
                expected.insert((path, format!("/{}", line.split('\t').nth(1).unwrap())));
            }
        }
        let found = METHODS
            .iter()
            .filter(|(path, _)| !path.starts_with("stele/"))
            .map(|(path, method)| (*path, method.uri.to_string()));
        assert_eq!(found.collect::<BTreeSet<_>>(), expected);
        assert_eq!(PATHS.len(), METHODS.len());
    }
}
