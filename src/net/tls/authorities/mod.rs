//! Verifies the certificate of a client or a server against a CA file, by the rules of etcd (Go's
//! crypto/x509).
//!
//! A certificate is accepted in two cases:
//!
//! - The file lists the certificate itself, so two parties can simply trust each other's
//!   certificates. There is no chain to verify; the handshake proves that the other side has the
//!   key.
//! - It has a chain to a certificate in the file, and every issuer in that chain may sign it.
//!
//! webpki builds the chain, but knows only the name, key and name constraints of its root.
//! [`Terms`] checks the rest.

pub(super) mod signers;

use std::cell::Cell;
use std::path::Path;

use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::{CertificateError, Error, RootCertStore};
use webpki::{EndEntityCert, VerifiedPath};

use super::purpose::Purpose;
use super::rejection::{self, Rejection};
use super::system_roots::SystemRoots;
use super::terms::Terms;
use super::{TlsError, pem, policies, version1};

#[derive(Debug)]
pub(super) struct Authorities {
    certificates: Vec<CertificateDer<'static>>,
    /// One for each of `certificates`, in the same order.
    pub(super) roots: RootCertStore,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl Authorities {
    pub(super) fn read(path: &Path, provider: &CryptoProvider) -> Result<Authorities, TlsError> {
        let certificates = pem::authorities(path)?;
        let mut roots = RootCertStore::empty();
        for certificate in &certificates {
            if let Err(source) = roots.add(certificate.clone()) {
                let path = path.to_owned();
                return Err(TlsError::Authority { path, source });
            }
        }
        Ok(Authorities {
            certificates,
            roots,
            algorithms: provider.signature_verification_algorithms,
        })
    }

    /// Leaves out the certificates that webpki cannot use, as Go does with those that it cannot.
    pub(super) fn of_system(provider: &CryptoProvider) -> Authorities {
        let mut roots = RootCertStore::empty();
        let mut certificates = SystemRoots::current().read();
        certificates.retain(|certificate| roots.add(certificate.clone()).is_ok());
        Authorities {
            certificates,
            roots,
            algorithms: provider.signature_verification_algorithms,
        }
    }

    /// Verifies the certificates that the other side has presented. The caller checks the names in
    /// the returned terms.
    pub(super) fn verify(
        &self,
        purpose: Purpose,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Terms, Error> {
        rejection::check_key(end_entity)?;
        let terms = Terms::read(end_entity)?;
        for intermediate in intermediates {
            Terms::read(intermediate)?;
        }

        if !self.certificates.contains(end_entity) {
            self.verify_chain(purpose, end_entity, intermediates, now)?;
        }
        terms.check_use(purpose, now)?;
        Ok(terms)
    }

    fn verify_chain(
        &self,
        purpose: Purpose,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if let Some(old) = version1::parse(end_entity) {
            let (listed, algorithms) = (&self.certificates, &self.algorithms);
            return version1::verify(old, intermediates, listed, algorithms, purpose, now);
        }
        // webpki passes on only its own errors, so ours is kept here. After a refusal it tries the
        // next chain, such as one to a renewed authority.
        let refusal = Cell::new(None);
        let check_issuers = |path: &VerifiedPath<'_>| {
            self.check_issuers(path, purpose, now).map_err(|error| {
                refusal.set(Some(error));
                webpki::Error::UnknownIssuer
            })
        };
        let verified = EndEntityCert::try_from(end_entity).and_then(|leaf| {
            let (all, roots) = (self.algorithms.all, &self.roots.roots);
            let check: Option<&dyn Fn(&VerifiedPath<'_>) -> _> = Some(&check_issuers);
            let path = leaf.verify_for_usage(all, roots, intermediates, now, purpose, None, check);
            path.map(drop)
        });
        verified.map_err(|fault| {
            let explain = || explain(fault, purpose, end_entity, intermediates);
            refusal.take().unwrap_or_else(explain)
        })
    }

    fn check_issuers(
        &self,
        path: &VerifiedPath<'_>,
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        // Compare addresses, because a renewed authority and its predecessor have equal anchors.
        let is_root = |anchor: &TrustAnchor<'_>| std::ptr::eq(anchor, path.anchor());
        let position = self.roots.roots.iter().position(is_root);
        let root = &self.certificates[position.ok_or(CertificateError::UnknownIssuer)?];
        let intermediates = path.intermediate_certificates().map(webpki::Cert::der);

        let mut chain = vec![Terms::read(&path.end_entity().der())?];
        for (below, issuer) in intermediates.chain([root.clone()]).enumerate() {
            let issuer = Terms::read(&issuer)?;
            issuer.check_signing(purpose, now, below)?;
            if issuer.has_name_constraints
                && let Some(odd) = chain.iter().find(|terms| !terms.names.can_be_constrained())
            {
                let problem = "has a name without a valid domain, below a CA with name constraints";
                return Err(odd.rejection(problem).into());
            }
            chain.push(issuer);
        }

        // A root's policies do not count.
        chain.pop();
        match policies::are_met(&Vec::from_iter(chain.iter().map(|terms| &terms.policies))) {
            true => Ok(()),
            false => Err(chain[0]
                .rejection("lacks a policy that its chain requires")
                .into()),
        }
    }
}

/// The error for a chain that webpki has rejected. It also selects the TLS alert.
fn explain(
    fault: webpki::Error,
    purpose: Purpose,
    end_entity: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
) -> Error {
    use CertificateError::{ExpiredContext, NotValidYetContext, UnknownIssuer};
    let reject = |problem: String| match Terms::read(end_entity) {
        Ok(terms) => terms.rejection(&problem).into(),
        Err(malformed) => Error::from(malformed),
    };
    let cause = rejection::find_cause(end_entity, intermediates).map(Rejection::into);
    match fault {
        webpki::Error::CertExpired { time, not_after } => ExpiredContext { time, not_after }.into(),
        webpki::Error::CertNotValidYet { time, not_before } => {
            NotValidYetContext { time, not_before }.into()
        }
        webpki::Error::RequiredEkuNotFoundContext(_) => reject(format!(
            "is not valid for {purpose}: its extended key usage, or that of an intermediate CA, \
             lacks {}",
            purpose.usage_name()
        )),
        webpki::Error::UnknownIssuer => cause.unwrap_or(UnknownIssuer.into()),
        _ => {
            cause.unwrap_or_else(|| reject(format!("has no valid chain to a trusted CA: {fault}")))
        }
    }
}
