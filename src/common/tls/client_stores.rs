//! The key store and the trust store of a TLS client. Each handshake reloads them if they have changed, so a client outlives its certificates.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, SignatureScheme};

use crate::options::{TRUST_STORE, provider, versions};
use crate::reload::{Reloaded, StoreInputs};
use crate::server_certificates::{Authorities, ServerTrust, TrustVerifier, has_key_store};
use crate::server_key::ServerKeys;
use crate::{TlsError, error};
use dohle_base::config::BrokerOptions;

/// Chooses the certificate to present, given the issuers and the signature schemes that the server accepts.
pub type ChooseKey = fn(&ServerKeys, &[&[u8]], &[SignatureScheme]) -> Option<Arc<CertifiedKey>>;

/// How a client uses its stores.
#[derive(Debug, Clone, Copy)]
pub struct ClientRules {
    /// The server's certificate must be valid for its host name.
    pub checks_host: bool,
    /// The system's CAs are trusted as well as the trust store.
    pub adds_system_authorities: bool,
    /// The name of the trust store in errors.
    pub trust_option: &'static str,
    /// While the key store cannot be loaded, the client presents no certificate.
    pub is_key_store_optional: bool,
    pub choose_key: ChooseKey,
}

#[derive(Debug)]
struct ClientStores {
    options: BrokerOptions,
    rules: ClientRules,
    keys: Mutex<Reloaded<Option<ServerKeys>>>,
    trust: Mutex<Reloaded<Arc<Authorities>>>,
}

/// Fails if a store cannot be loaded now. After a later error, the previous contents stay in use.
pub fn config(options: &BrokerOptions, rules: ClientRules) -> Result<Arc<ClientConfig>, TlsError> {
    let trust = Reloaded::new(
        StoreInputs::of_trust_store(options),
        load_trust(options, rules)?,
    );
    let key_inputs = StoreInputs::of_key_store(options);
    let keys = match load_keys(options) {
        Err(_) if rules.is_key_store_optional => Reloaded::new(StoreInputs::default(), None),
        keys => Reloaded::new(key_inputs, keys?),
    };
    let stores = Arc::new(ClientStores {
        options: options.clone(),
        rules,
        keys: Mutex::new(keys),
        trust: Mutex::new(trust),
    });
    let mut config = ClientConfig::builder_with_provider(Arc::new(provider(options)?))
        .with_protocol_versions(&versions(options)?)
        .map_err(|reason| error("ssl.enabled.protocols", reason))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(TrustVerifier(Arc::clone(&stores))))
        .with_client_cert_resolver(stores);
    // A resumed session would use neither store.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn load_keys(options: &BrokerOptions) -> Result<Option<ServerKeys>, TlsError> {
    has_key_store(options)
        .then(|| ServerKeys::of(options))
        .transpose()
}

fn load_trust(options: &BrokerOptions, rules: ClientRules) -> Result<Arc<Authorities>, TlsError> {
    let loaded = Authorities::load(options, rules.adds_system_authorities);
    let mut authorities = loaded.map_err(|mut error| {
        if error.option == TRUST_STORE {
            error.option = rules.trust_option;
        }
        error
    })?;
    authorities.option = rules.trust_option;
    Ok(Arc::new(authorities))
}

impl ServerTrust for Arc<ClientStores> {
    fn judge(
        &self,
        shown: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), String> {
        let (inputs, mut trust) = (
            StoreInputs::of_trust_store(&self.options),
            self.trust.lock(),
        );
        if let Err(error) = trust.refresh(inputs, |_, _| load_trust(&self.options, self.rules)) {
            dohle_base::error!(%error, "cannot reload the trust store of a client connection; keeping the previous CAs");
        }
        let authorities = Arc::clone(trust.get());
        drop(trust);
        let host = name.to_str();
        authorities.check(shown, above, self.rules.checks_host.then_some(&*host), now)
    }
}

impl ResolvesClientCert for ClientStores {
    fn resolve(&self, issuers: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let (inputs, mut keys) = (StoreInputs::of_key_store(&self.options), self.keys.lock());
        if let Err(error) = keys.refresh(inputs, |_, _| load_keys(&self.options))
            && keys.get().is_some()
        {
            dohle_base::error!(%error, "cannot reload the key store of a client connection; keeping the previous certificate");
        }
        (self.rules.choose_key)(keys.get().as_ref()?, issuers, schemes)
    }

    fn has_certs(&self) -> bool {
        has_key_store(&self.options)
    }
}
