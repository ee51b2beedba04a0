//! The state that all clients of one member share.

use tonic::transport::{Channel, Endpoint};

use super::compactor::Compactor;
use super::journal::Journal;
use crate::support::client::Client;
use crate::support::process::{Program, Server};
use crate::support::wait::PATIENCE;

pub struct Scene {
    pub program: Program,
    pub url: String,
    pub process_id: u32,
    pub journal: Journal,
    pub compactor: Compactor,
}

impl Scene {
    pub fn new(server: &Server) -> Scene {
        Scene {
            program: server.program(),
            url: server.url(),
            process_id: server.process_id().expect("the member was started"),
            journal: Journal::new(),
            compactor: Compactor::new(server.client().timeout(PATIENCE)),
        }
    }

    /// A new connection with tonic's default windows. A stream buffers 2 MiB that were not read.
    pub fn channel(&self) -> Channel {
        let endpoint = Endpoint::from_shared(self.url.clone()).expect("the URL is valid");
        endpoint.connect_lazy()
    }

    /// A new connection for a difficult client. It has no deadline, and takes replies of any size.
    pub fn unlimited_client(&self) -> Client {
        Client::on(self.channel())
    }
}
