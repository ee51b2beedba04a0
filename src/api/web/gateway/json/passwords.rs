//! Recognises the requests that would give a user an empty password.

use prost::Message as _;
use prost_reflect::MessageDescriptor;

use crate::proto::etcdserverpb::{AuthUserAddRequest, AuthUserChangePasswordRequest};

pub(super) fn sets_empty(request: &MessageDescriptor, encoded: &[u8]) -> bool {
    match request.name() {
        "AuthUserAddRequest" => AuthUserAddRequest::decode(encoded).is_ok_and(|user| {
            let has_password = user.options.is_none_or(|options| !options.no_password);
            // This call ignores a hash from the client.
            has_password && user.password.is_empty()
        }),
        "AuthUserChangePasswordRequest" => AuthUserChangePasswordRequest::decode(encoded)
            .is_ok_and(|user| user.password.is_empty() && user.hashed_password.is_empty()),
        _ => false,
    }
}
