//! Starts one member with Testcontainers. The image needs no arguments.

use std::error::Error;
use std::io::{Read, Write};
use std::net::TcpStream;

use testcontainers::bollard::models::{HostConfig, PortBinding};
use testcontainers::core::{IntoContainerPort, WaitFor};
use testcontainers::runners::SyncRunner;
use testcontainers::{GenericImage, ImageExt};

fn main() -> Result<(), Box<dyn Error>> {
    let image = std::env::var("STELE_IMAGE")?;
    let (name, tag) = image.rsplit_once(':').unwrap_or((&image, "latest"));
    let stele = GenericImage::new(name, tag)
        .with_exposed_port(2379.tcp())
        .with_wait_for(WaitFor::message_on_stderr("ready to serve client requests"))
        .with_host_config_modifier(publish_on_loopback)
        .start()?;
    // Any etcd client can connect to this address.
    let address = format!("127.0.0.1:{}", stele.get_host_port_ipv4(2379)?);
    let mut connection = TcpStream::connect(address)?;
    connection.write_all(b"GET /health HTTP/1.1\r\nHost: stele\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    connection.read_to_string(&mut answer)?;
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    Ok(())
}

/// By default, Testcontainers opens the store to other machines.
fn publish_on_loopback(config: &mut HostConfig) {
    let binding = PortBinding {
        host_ip: Some("127.0.0.1".to_owned()),
        host_port: None,
    };
    config.publish_all_ports = Some(false);
    config.port_bindings = Some([("2379/tcp".to_owned(), Some(vec![binding]))].into());
}
