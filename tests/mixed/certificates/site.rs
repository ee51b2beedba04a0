//! The surroundings of a member: its CA file, the system's roots and the host names.
//!
//! Each member runs in its own mount namespace, where `/etc/hosts` maps the names to 127.0.0.1.

use std::collections::BTreeSet;
use std::fs;
use std::process::Output;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustix::process::geteuid;
use tempfile::TempDir;

use super::case::{Case, Policy, Store};
use super::der::Der;
use crate::support::child::Command;
use crate::support::process::{Program, Server, Settings};

const MOUNT_AND_RUN: &str = r#"mount --bind "$0" /etc/hosts && exec "$@""#;

pub struct Site {
    folder: TempDir,
}

impl Site {
    /// Installs the roots of `cases`. A reverse lookup of 127.0.0.1 returns the first of `hosts`.
    pub fn new(cases: &[Case], hosts: &[&str]) -> Site {
        let site = Site {
            folder: tempfile::tempdir().unwrap(),
        };
        for (name, store) in [("ca.pem", Store::CaFile), ("system.pem", Store::System)] {
            let installed = cases.iter().filter(|case| case.store == store);
            let roots = BTreeSet::from_iter(installed.map(|case| &case.root));
            fs::write(site.path(name), pem(roots)).unwrap();
        }
        let line = format!("127.0.0.1 {} localhost\n", hosts.join(" "));
        fs::write(site.path("hosts"), line).unwrap();
        fs::create_dir(site.path("empty")).unwrap();
        site
    }

    /// The settings of a member that presents the file `own` to its peers.
    pub fn settings(&self, program: Program, policy: Policy, own: &str) -> Settings {
        let hosts = self.path("hosts");
        let mut launcher = vec!["unshare", "--mount"];
        if !geteuid().is_root() {
            launcher.push("--map-root-user");
        }
        launcher.extend(["sh", "-c", MOUNT_AND_RUN, &hosts]);

        let mut settings = Settings::new(program)
            .launcher(&launcher)
            .variable("SSL_CERT_FILE", &self.path("system.pem"))
            .variable("SSL_CERT_DIR", &self.path("empty"))
            .peer_tls()
            .argument("--bcrypt-cost=4")
            .argument(&format!("--peer-cert-file={own}"))
            .argument(&format!("--peer-key-file={own}"));
        settings.arguments.extend(self.flags(policy));
        settings
    }

    /// Writes the chain and key of a case to a file, and returns its path. It is always the same.
    pub fn install(&self, case: &Case) -> String {
        let path = self.path("own.pem");
        fs::write(&path, pem(&case.chain) + &case.key.pair().private_pem).unwrap();
        path
    }

    /// Runs `stele check move` with the host names and the system's roots of `member`.
    pub async fn check_move(&self, member: &Server) -> Output {
        let mut command = Command::new("nsenter");
        command.arg(format!("--target={}", member.process_id().unwrap()));
        if !geteuid().is_root() {
            command.args(["--user", "--preserve-credentials"]);
        }
        command
            .args(["--mount", "--wd"])
            .arg(Program::Stele.path())
            .args(["check", "move", "--endpoints", &member.url()])
            .env("SSL_CERT_FILE", self.path("system.pem"))
            .env("SSL_CERT_DIR", self.path("empty"));
        let output = tokio::task::spawn_blocking(move || command.output()).await;
        output.unwrap().expect("nsenter is installed")
    }

    fn flags(&self, policy: Policy) -> Vec<String> {
        let mut flags = match policy {
            Policy::NoCaFile => return Vec::new(),
            Policy::CaFile => Vec::new(),
            Policy::AllowedNames(names) => {
                vec![format!("--peer-cert-allowed-cn={}", names.join(","))]
            }
            Policy::AllowedHosts(hosts) => vec![
                format!("--client-cert-allowed-hostname={}", hosts.join(",")),
                format!("--peer-cert-allowed-hostname={}", hosts.join(",")),
            ],
        };
        for prefix in ["--", "--peer-"] {
            flags.push(format!("{prefix}trusted-ca-file={}", self.path("ca.pem")));
            flags.push(format!("{prefix}client-cert-auth"));
        }
        flags
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }
}

fn pem<'a>(certificates: impl IntoIterator<Item = &'a Der>) -> String {
    let block = |der| {
        let text = BASE64_STANDARD.encode(der);
        format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n")
    };
    certificates.into_iter().map(block).collect()
}
