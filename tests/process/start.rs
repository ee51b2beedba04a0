//! Tests startup with a Unix socket, with unrelated files in the data directory, and with invalid
//! flags.

use std::os::unix::fs::FileTypeExt as _;

use tokio::net::UnixStream;

use crate::support::child::Command;
use crate::support::client::Client;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::get_request;
use crate::support::wait::Wait;

/// Kubernetes' integration tests put the socket and other files into the new data directory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_socket_may_be_in_a_new_data_directory() {
    let mut server = Server::create(Settings::new(Program::Stele));
    let data_dir = server.data_dir();
    std::fs::create_dir_all(&data_dir).unwrap();
    for name in [".snapshot", ".ready", ".profile", ".keep"] {
        std::fs::write(data_dir.join(name), "").unwrap();
    }
    let socket = data_dir.join("etcd.sock");
    let url = format!("unix://{}", socket.display());
    // A repeated flag overrides the earlier value.
    for flag in ["listen-client-urls", "advertise-client-urls"] {
        let arguments = &mut server.settings_mut().arguments;
        arguments.push(format!("--{flag}={url}"));
    }
    server.spawn();
    // Restarts must work too.
    for _ in 0..2 {
        wait_for_answer(&mut server, &socket).await;
        server.stop().await;
        assert!(!socket.exists(), "the socket was not removed");
        server.spawn();
    }
    wait_for_answer(&mut server, &socket).await;
    let kind = std::fs::metadata(&socket).unwrap().file_type();
    assert!(kind.is_socket());
}

async fn wait_for_answer(server: &mut Server, socket: &std::path::Path) {
    let wait = Wait::until("the socket serves");
    loop {
        assert!(server.is_running(), "{}", server.log_tail());
        let socket = socket.to_owned();
        let connector = tower::service_fn(move |_| {
            let socket = socket.clone();
            async move {
                let stream = UnixStream::connect(socket).await?;
                Ok::<_, std::io::Error>(hyper_util::rt::TokioIo::new(stream))
            }
        });
        let endpoint = tonic::transport::Endpoint::from_static("http://localhost");
        let channel = endpoint.connect_with_connector_lazy(connector);
        match Client::on(channel).call(get_request("key")).await {
            Ok(_) => return,
            Err(status) => wait.again(status).await,
        }
    }
}

/// Scripts rely on these exit codes, and on errors going to stderr.
#[test]
fn invalid_options_fail_the_start() {
    let run = |args: &[&str]| {
        let output = Command::new(Program::Stele.path()).args(args).output();
        let output = output.expect("the binary was built");
        (
            output.status.code(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    let (code, text) = run(&["--nmae=a"]);
    assert_eq!(code, Some(2));
    assert!(text.contains("nmae"), "{text}");
    let (code, text) = run(&["--auth-token=fancy"]);
    assert_eq!(code, Some(1));
    assert!(text.contains("auth: invalid auth options"), "{text}");
}
