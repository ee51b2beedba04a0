//! One request type for all RPCs of the Auth service.

use prost::Message as _;
use stele::proto::client::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse,
    AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse,
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest,
    AuthStatusResponse, AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest,
    AuthUserChangePasswordResponse, AuthUserDeleteRequest, AuthUserDeleteResponse,
    AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse,
    AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse,
};

use crate::call::Answer;
use crate::outcome::{mask_header, only};

macro_rules! requests {
    ($($name:ident $request:ident => $response:ident;)*) => {
        #[derive(Clone, Debug)]
        pub enum AccountRequest {
            $($name($request),)*
        }

        impl AccountRequest {
            pub fn path(&self) -> &'static str {
                match self {
                    $(AccountRequest::$name(_) => {
                        concat!("/etcdserverpb.Auth/", stringify!($name))
                    })*
                }
            }

            pub fn body(&self) -> Vec<u8> {
                match self {
                    $(AccountRequest::$name(request) => request.encode_to_vec(),)*
                }
            }

            /// Formats the response, with ids, terms and tokens masked.
            pub fn read(&self, answer: &Answer) -> Result<String, String> {
                let text = match self {
                    $(AccountRequest::$name(_) => {
                        let mut reply: $response = only(answer)?;
                        mask_header(&mut reply.header);
                        format!("{reply:?}")
                    })*
                };
                Ok(match self.token(answer) {
                    Some(token) => text.replace(&token, "(a token)"),
                    None => text,
                })
            }
        }
    };
}

requests! {
    AuthEnable AuthEnableRequest => AuthEnableResponse;
    AuthDisable AuthDisableRequest => AuthDisableResponse;
    AuthStatus AuthStatusRequest => AuthStatusResponse;
    Authenticate AuthenticateRequest => AuthenticateResponse;
    UserAdd AuthUserAddRequest => AuthUserAddResponse;
    UserGet AuthUserGetRequest => AuthUserGetResponse;
    UserList AuthUserListRequest => AuthUserListResponse;
    UserDelete AuthUserDeleteRequest => AuthUserDeleteResponse;
    UserChangePassword AuthUserChangePasswordRequest => AuthUserChangePasswordResponse;
    UserGrantRole AuthUserGrantRoleRequest => AuthUserGrantRoleResponse;
    UserRevokeRole AuthUserRevokeRoleRequest => AuthUserRevokeRoleResponse;
    RoleAdd AuthRoleAddRequest => AuthRoleAddResponse;
    RoleGet AuthRoleGetRequest => AuthRoleGetResponse;
    RoleList AuthRoleListRequest => AuthRoleListResponse;
    RoleDelete AuthRoleDeleteRequest => AuthRoleDeleteResponse;
    RoleGrantPermission AuthRoleGrantPermissionRequest => AuthRoleGrantPermissionResponse;
    RoleRevokePermission AuthRoleRevokePermissionRequest => AuthRoleRevokePermissionResponse;
}

impl AccountRequest {
    /// The token in the response to a login.
    pub fn token(&self, answer: &Answer) -> Option<String> {
        let AccountRequest::Authenticate(_) = self else {
            return None;
        };
        let reply = AuthenticateResponse::decode(answer.messages.first()?.clone()).ok()?;
        Some(reply.token).filter(|token| !token.is_empty())
    }
}
