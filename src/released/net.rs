//! `dohle::net` of release 0.1.

pub mod http_access {
    pub use dohle_net::http_access::{Access, Refused, Users, path_of_owners_token};
}

pub mod https {
    pub use dohle_net::https::{Dialled, dial, dial_to_read, dial_without_key};
}

pub mod server_certificates {
    pub use dohle_tls::server_certificates::client_config;
}
