//! Starts a server in this process, and writes a key through its endpoint.
//!
//! Run it with `cargo run --example embed`.

use stele::proto::client::etcdserverpb::PutRequest;
use stele::proto::client::etcdserverpb::kv_client::KvClient;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let server = stele::embed::start(&[])?;
    let mut client = KvClient::connect(server.endpoint().to_owned()).await?;
    let put = PutRequest {
        key: "greeting".into(),
        value: "hello".into(),
        ..PutRequest::default()
    };
    let header = client.put(put).await?.into_inner().header;
    println!("wrote revision {}", header.unwrap_or_default().revision);
    Ok(())
}
