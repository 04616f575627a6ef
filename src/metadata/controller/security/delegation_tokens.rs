//! Changes to delegation tokens (KIP-48). The caller has already checked permissions. A token that a concurrent change removed is reported
//! as not found. Creating a token also removes all expired ones.

use minicbor::{Decode, Encode};

use crate::command::ApiError;
use crate::security::security_image::{SecurityImage, SecurityRecord};
use dohle_base::error::ErrorCode;
use dohle_security::delegation_token::DelegationToken;

/// The encoding rules of `command` apply.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum TokenCommand {
    #[n(0)]
    Create(#[n(0)] DelegationToken),
    #[n(1)]
    SetExpiry(#[n(0)] NewExpiry),
    #[n(2)]
    Remove(#[n(0)] String),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NewExpiry {
    #[n(0)]
    pub id: String,
    /// In milliseconds since 1970.
    #[n(1)]
    pub expires_ms: i64,
}

pub fn decide(
    image: &SecurityImage,
    command: &TokenCommand,
) -> Result<Vec<SecurityRecord>, ApiError> {
    let find = |id: &str| image.token(id).ok_or(ErrorCode::DelegationTokenNotFound);
    Ok(match command {
        TokenCommand::Create(token) => {
            let expired = image.tokens().filter(|old| old.is_expired(token.issued_ms));
            let expired = expired.map(|old| SecurityRecord::RemoveToken(old.id.clone()));
            let new = SecurityRecord::Token(token.clone());
            expired.chain([new]).collect()
        }
        TokenCommand::SetExpiry(new) => {
            let mut token = (**find(&new.id)?).clone();
            token.expires_ms = new.expires_ms;
            vec![SecurityRecord::Token(token)]
        }
        TokenCommand::Remove(id) => {
            find(id)?;
            vec![SecurityRecord::RemoveToken(id.clone())]
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, Reply};
    use crate::image::MetadataImage;
    use crate::security::security_changes::{SecurityCommand, SecurityReply};
    use crate::testing::{cluster_of, run};
    use dohle_security::Principal;
    use dohle_security::delegation_token::TokenUser;

    fn token(id: &str, issued_ms: i64) -> DelegationToken {
        let user = TokenUser::from(&Principal::user("a"));
        DelegationToken {
            id: id.into(),
            owner: user.clone(),
            requester: user,
            renewers: Vec::new(),
            issued_ms,
            max_ms: issued_ms + 100,
            expires_ms: issued_ms + 50,
            credentials: Vec::new(),
        }
    }

    fn change(image: &mut MetadataImage, command: TokenCommand) -> Result<(), ErrorCode> {
        match run(image, Command::Security(SecurityCommand::Token(command))) {
            Reply::Security(SecurityReply::Token(done)) => done.map_err(|error| error.error),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn tokens_come_and_go_and_are_in_a_snapshot() {
        let mut image = cluster_of(&[]);
        let ids = |image: &MetadataImage| -> Vec<String> {
            let tokens = image.security().tokens();
            tokens.map(|token| token.id.clone()).collect()
        };
        change(&mut image, TokenCommand::Create(token("a", 0))).unwrap();
        change(&mut image, TokenCommand::Create(token("b", 10))).unwrap();
        let longer = |id: &str| {
            TokenCommand::SetExpiry(NewExpiry {
                id: id.into(),
                expires_ms: 90,
            })
        };
        change(&mut image, longer("b")).unwrap();
        let decoded = MetadataImage::from_snapshot(&image.to_snapshot(), image.applied()).unwrap();
        assert_eq!(decoded, image);
        // The next command removes the expired token.
        change(&mut image, TokenCommand::Create(token("c", 80))).unwrap();
        assert_eq!(ids(&image), ["b", "c"]);
        change(&mut image, TokenCommand::Remove("b".into())).unwrap();
        let gone = Err(ErrorCode::DelegationTokenNotFound);
        assert_eq!(change(&mut image, TokenCommand::Remove("b".into())), gone);
        assert_eq!(change(&mut image, longer("b")), gone);
        assert_eq!(ids(&image), ["c"]);
    }
}
