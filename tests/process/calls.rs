//! Calls a running server through stele's tools and over HTTP.

use http_body_util::BodyExt as _;
use serde_json::Value;

use crate::support::child::Command;
use crate::support::process::{Program, Server};
use crate::support::web::Web;

/// Runs a stele command. Returns stdout, or stderr if it fails.
pub fn stele(endpoints: &str, line: &str) -> Result<String, String> {
    let mut command = Command::new(Program::Stele.path());
    command.env("ETCDCTL_ENDPOINTS", endpoints);
    let output = command.args(line.split(' ')).output().unwrap();
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout).unwrap()),
        false => Err(String::from_utf8(output.stderr).unwrap()),
    }
}

/// Returns the response's body.
pub async fn http(server: &Server, method: &str, path: &str, body: String) -> String {
    let mut web = Web::connect(&server.address()).await.unwrap();
    let response = web.send(method, path, &[], body).await.unwrap();
    String::from_utf8(response.collect().await.unwrap().to_bytes().into()).unwrap()
}

/// Calls the gateway's `path` below `/v3/`. Returns the response or the error.
pub async fn post(server: &Server, path: &str, body: Value) -> Value {
    let response = http(server, "POST", &format!("/v3/{path}"), body.to_string()).await;
    serde_json::from_str(&response).unwrap()
}
