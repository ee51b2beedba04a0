//! The argument of every method: a request message and its caller.
//!
//! Credentials are kept unparsed. [`super::authorizer`] resolves them to a user on demand:
//! after the request is validated (GEN-26), and again for each message of a stream.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::net::ClientInfo;

#[derive(Debug, Clone)]
pub(crate) struct Call<T> {
    pub caller: Caller,
    pub message: T,
}

/// The credentials of a call. The default is anonymous.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    /// The raw token, which may have the prefix `Bearer ` (GEN-21).
    pub(in crate::api::rpc) token: Option<Box<[u8]>>,
    pub(in crate::api::rpc) connection: Option<Arc<ClientInfo>>,
    /// True if a proxy forwarded the request. The certificate then identifies only the proxy.
    pub(in crate::api::rpc) is_proxied: bool,
    /// The metadata `hasleader`.
    pub(in crate::api::rpc) requires_leader: bool,
}

impl Caller {
    pub fn with_token(token: impl AsRef<[u8]>) -> Caller {
        Caller {
            token: Some(token.as_ref().into()),
            ..Caller::default()
        }
    }

    /// A token that is not UTF-8 is returned as an empty string, which fails authentication.
    pub(in crate::api::rpc) fn token(&self) -> Option<&str> {
        let token = str::from_utf8(self.token.as_ref()?).unwrap_or_default();
        Some(token.strip_prefix("Bearer ").unwrap_or(token))
    }

    /// `None` for a Unix socket.
    pub(in crate::api::rpc) fn remote(&self) -> Option<SocketAddr> {
        self.connection.as_ref()?.remote
    }

    /// The client's address, for the log.
    pub(in crate::api::rpc) fn address(&self) -> String {
        self.remote()
            .map_or_else(|| "unix socket".to_owned(), |it| it.to_string())
    }

    pub(in crate::api::rpc) fn is_console(&self) -> bool {
        self.connection.as_ref().is_some_and(|it| it.is_console)
    }

    /// The user that the client's certificate names (AUT-27).
    pub(in crate::api::rpc) fn common_name(&self) -> Option<&str> {
        let connection = self.connection.as_ref().filter(|_| !self.is_proxied)?;
        connection.common_name.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bearer_prefix_is_optional() {
        assert_eq!(Caller::default().token(), None);
        assert_eq!(Caller::with_token("a.1").token(), Some("a.1"));
        assert_eq!(Caller::with_token("Bearer a.1").token(), Some("a.1"));
        assert_eq!(Caller::with_token("bearer a.1").token(), Some("bearer a.1"));
        assert_eq!(Caller::with_token([0xff]).token(), Some(""));
    }

    #[test]
    fn the_certificate_of_a_proxy_names_no_user() {
        let connection = ClientInfo {
            common_name: Some("alice".into()),
            ..ClientInfo::default()
        };
        let mut caller = Caller {
            connection: Some(Arc::new(connection)),
            ..Caller::default()
        };
        assert_eq!(caller.common_name(), Some("alice"));
        caller.is_proxied = true;
        assert_eq!(caller.common_name(), None);
    }
}
