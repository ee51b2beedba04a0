//! Measures the cost of auth. The same requests run first without auth, and then with a token. The
//! token's user can access only the keys that the requests use.
//!
//! The sample reports the ratio of the two measurements. Both run in the same round, on the same
//! server and data, because separate rounds are not comparable on a busy machine. Auth is disabled
//! again afterwards.

use stele::internals::proto::authpb::{Permission, permission};
use stele::internals::proto::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse,
    AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthUserAddRequest, AuthUserAddResponse,
    AuthUserGrantRoleRequest, AuthUserGrantRoleResponse, AuthenticateRequest, AuthenticateResponse,
};

use crate::measure::{Sample, Timing};
use crate::target::Target;
use crate::wire::Wire;
use crate::workloads::fairness::{self, Neighbour};
use crate::workloads::points::{self, Point};

const ROOT: &str = "root";
const USER: &str = "user";
const PASSWORD: &str = "password";

/// Keys in a sample's `extra` map. Their values are the sample's rate, CPU time per operation and
/// p99, each divided by the baseline's.
const RATE_CHANGE: &str = "rate_of_that_without";
const CPU_CHANGE: &str = "cpu_of_that_without";
const P99_CHANGE: &str = "p99_of_that_without";

pub async fn run(target: &mut Target, point: Point, clients: usize, timing: Timing) -> Sample {
    let without = points::run(target, point, clients, timing).await;
    enable(target).await;
    let with = points::run(target, point, clients, timing).await;
    disable(target).await;
    compared(with, &without)
}

/// Measures one client's puts, first alone and then while others log in with a wrong password.
pub async fn beside_wrong_logins(target: &mut Target, clients: usize, timing: Timing) -> Sample {
    enable(target).await;
    let alone = points::run(target, fairness::PUT, 1, timing).await;
    let logins = Neighbour::WrongLogins {
        user: USER,
        clients,
    };
    let beside = fairness::run(target, logins, 1, timing).await;
    disable(target).await;
    compared(beside, &alone)
}

/// Compares `sample` with the baseline `without`, and stores the ratios in `sample`.
fn compared(sample: Sample, without: &Sample) -> Sample {
    let rate = sample.operations_per_s / without.operations_per_s;
    let cpu = sample.cpu_us_per_operation / without.cpu_us_per_operation;
    let p99 = sample.p99_us as f64 / without.p99_us as f64;
    sample
        .with(RATE_CHANGE, rate)
        .with(CPU_CHANGE, cpu)
        .with(P99_CHANGE, p99)
}

/// Enables auth, and makes the target's clients send a user's token.
async fn enable(target: &mut Target) {
    let mut wire = target.wire();
    if !target.has_accounts {
        for user in [ROOT, USER] {
            add_user(&mut wire, user).await;
        }
        let (key, range_end) = (target.keys.prefix(), target.keys.end());
        let request = AuthRoleGrantPermissionRequest {
            name: USER.to_owned(),
            perm: Some(Permission {
                perm_type: permission::Type::Readwrite.into(),
                key,
                range_end,
            }),
        };
        let path = "/etcdserverpb.Auth/RoleGrantPermission";
        let _: AuthRoleGrantPermissionResponse = wire.unary(path, request).await;
        target.has_accounts = true;
    }
    let path = "/etcdserverpb.Auth/AuthEnable";
    let _: AuthEnableResponse = wire.unary(path, AuthEnableRequest {}).await;
    target.token = Some(log_in(&mut wire, USER).await);
}

/// Adds a user and grants it a new role of the same name.
async fn add_user(wire: &mut Wire, name: &str) {
    let request = AuthUserAddRequest {
        name: name.to_owned(),
        password: PASSWORD.to_owned(),
        ..AuthUserAddRequest::default()
    };
    let _: AuthUserAddResponse = wire.unary("/etcdserverpb.Auth/UserAdd", request).await;
    let request = AuthRoleAddRequest {
        name: name.to_owned(),
    };
    let _: AuthRoleAddResponse = wire.unary("/etcdserverpb.Auth/RoleAdd", request).await;
    let request = AuthUserGrantRoleRequest {
        user: name.to_owned(),
        role: name.to_owned(),
    };
    let path = "/etcdserverpb.Auth/UserGrantRole";
    let _: AuthUserGrantRoleResponse = wire.unary(path, request).await;
}

async fn disable(target: &mut Target) {
    target.token = None;
    let mut wire = target.wire();
    let token = log_in(&mut wire, ROOT).await;
    let path = "/etcdserverpb.Auth/AuthDisable";
    let mut wire = wire.with_token(Some(&token));
    let _: AuthDisableResponse = wire.unary(path, AuthDisableRequest {}).await;
}

async fn log_in(wire: &mut Wire, name: &str) -> String {
    let request = AuthenticateRequest {
        name: name.to_owned(),
        password: PASSWORD.to_owned(),
    };
    let path = "/etcdserverpb.Auth/Authenticate";
    let answer: AuthenticateResponse = wire.unary(path, request).await;
    answer.token
}
