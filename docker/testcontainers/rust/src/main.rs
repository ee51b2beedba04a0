//! Starts one member with Testcontainers. The image needs no arguments.

use std::error::Error;
use std::io::{Read, Write};
use std::net::TcpStream;

use testcontainers::core::{IntoContainerPort, WaitFor};
use testcontainers::runners::SyncRunner;
use testcontainers::GenericImage;

fn main() -> Result<(), Box<dyn Error>> {
    let image = std::env::var("STELE_IMAGE")?;
    let (name, tag) = image.rsplit_once(':').unwrap_or((&image, "latest"));
    let stele = GenericImage::new(name, tag)
        .with_exposed_port(2379.tcp())
        .with_wait_for(WaitFor::message_on_stderr("ready to serve client requests"))
        .start()?;
    // Any etcd client can connect to this address.
    let address = format!("{}:{}", stele.get_host()?, stele.get_host_port_ipv4(2379)?);
    let mut connection = TcpStream::connect(address)?;
    connection.write_all(b"GET /health HTTP/1.1\r\nHost: stele\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    connection.read_to_string(&mut answer)?;
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    Ok(())
}
