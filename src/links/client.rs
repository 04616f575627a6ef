//! Builds the client that a node uses to connect to the source cluster of a cluster link.
//!
//! Passwords stay in a file that the link refers to and that every node has, because metadata ends up in every backup. The file
//! also names its cluster, so that a user who may create links cannot have the password sent to a different cluster.

use std::path::Path;

use dohle_base::config;
use dohle_client::{Client, ClientOptions, servers};
use dohle_controller::links::Link;
use dohle_net::server_certificates;

/// Creates a client from the options of a link, without connecting.
pub fn connect(link: &Link) -> Result<Client, String> {
    let wanted = servers(&link.bootstrap)?;
    let mut options = ClientOptions::default();
    if let Some(file) = &link.command_config {
        // A pipe or a device would be read for ever, by every server.
        if std::fs::metadata(file).is_ok_and(|found| !found.is_file()) {
            return Err(format!("{file}: not a regular file"));
        }
        let pairs = config::client_options(Path::new(file)).map_err(|error| error.to_string())?;
        let read = dohle_net::oauth_tokens::client_options(&pairs);
        options = read.map_err(|error| format!("{file}: {error}"))?;
        if options.bootstrap != wanted {
            return Err(format!(
                "{file}: the file must contain bootstrap.servers={}: a cluster link sends the credentials in a file only to the \
                 cluster named in that file",
                link.bootstrap
            ));
        }
    }
    options.bootstrap = wanted;
    options.client_id = format!("dohle-link-{}", link.name);
    let tls = match options.protocol.has_tls() {
        true => {
            let made = server_certificates::client_config(&options.tls, options.checks_host);
            Some(made.map_err(|error| error.to_string())?)
        }
        false => None,
    };
    Ok(Client::new(options, tls))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_goes_where_its_file_says() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("old.properties");
        let link = |bootstrap: &str| Link {
            name: "old".to_owned(),
            bootstrap: bootstrap.to_owned(),
            command_config: Some(file.display().to_string()),
            topics: ".*".to_owned(),
            returns: None,
            copies_access: None,
        };
        assert!(
            connect(&link("a:1"))
                .unwrap_err()
                .contains("old.properties")
        );
        let login = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=u\nsasl.password=hush\n";
        std::fs::write(&file, login).unwrap();
        let refused = connect(&link("a:1")).unwrap_err();
        assert!(
            refused.contains("must contain bootstrap.servers=a:1"),
            "{refused}"
        );
        std::fs::write(&file, format!("{login}bootstrap.servers=a:1")).unwrap();
        assert!(connect(&link("a:1")).is_ok());
        let refused = connect(&link("b:1")).unwrap_err();
        assert!(!refused.contains("hush"), "{refused}");
        let device = Link {
            command_config: Some("/dev/null".to_owned()),
            ..link("a:1")
        };
        assert!(connect(&device).unwrap_err().contains("not a regular file"));
        // Nobody is asked who he is.
        let open = Link {
            command_config: None,
            ..link("b:1")
        };
        assert!(connect(&open).is_ok());
    }
}
