//! Keys, certificates and CAs. The keys are ECDSA P-256, which is fast to generate.

use std::path::Path;
use std::sync::Arc;

use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd,
};
use rustls::client::WantsClientCert;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, ServerConfig};

/// A TLS client that trusts only `root`.
pub fn trusting(root: &CertificateDer<'_>) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    let mut roots = RootCertStore::empty();
    roots.add(root.clone()).unwrap();
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    builder.with_root_certificates(roots)
}

fn params(name: &str, hosts: &[&str]) -> CertificateParams {
    let hosts: Vec<String> = hosts.iter().map(|&host| host.to_owned()).collect();
    let mut params = CertificateParams::new(hosts).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

/// A key and its certificate.
pub struct Identity {
    pub certificate: Certificate,
    pub key: KeyPair,
}

impl Identity {
    /// The subject is `CN=name`.
    pub fn self_signed(name: &str, host: &str) -> Self {
        let key = KeyPair::generate().unwrap();
        let certificate = params(name, &[host]).self_signed(&key).unwrap();
        Self { certificate, key }
    }

    /// A TLS server that requests no client certificate.
    pub fn server_config(&self) -> ServerConfig {
        let chain = vec![self.certificate.der().clone()];
        let key = self.key.serialize_der().try_into().unwrap();
        let builder = ServerConfig::builder_with_provider(Arc::new(default_provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let builder = builder.with_no_client_auth();
        builder.with_single_cert(chain, key).unwrap()
    }

    /// Writes a PEM key store, and returns its path.
    pub fn write(&self, path: &Path) -> String {
        std::fs::write(path, self.key.serialize_pem() + &self.certificate.pem()).unwrap();
        path.display().to_string()
    }
}

pub struct Authority(Issuer<'static, KeyPair>);

impl Authority {
    /// Writes the CA's certificate to `path`. The file's name is the subject.
    pub fn create(path: &Path) -> Self {
        let mut params = params(&path.file_name().unwrap().to_string_lossy(), &[]);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        std::fs::write(path, params.self_signed(&key).unwrap().pem()).unwrap();
        Self(Issuer::new(params, key))
    }

    /// The certificate is valid from 2020 to the end of `last_year`.
    pub fn issue(&self, name: &str, hosts: &[&str], last_year: i32) -> Identity {
        let mut params = params(name, hosts);
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(last_year, 12, 31);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.0).unwrap();
        Identity { certificate, key }
    }
}
