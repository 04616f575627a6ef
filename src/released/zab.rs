//! `dohle::zab` of release 0.1.

pub use dohle_zab::{
    Answer, Change, EnsembleError, Event, Hello, Input, LearnerStatus, Message, NoLeader,
    NotLeading, PROTOCOL_VERSION, Peer, PeerOptions, Persist, Phase, Proposal, ProposalKind, Ready,
    Receipt, ReconfigError, Recovered, Refusal, Request, Rival, Role, Settings, Snapshot, Status,
    Voter, Voters, Write, follows,
};

pub mod admission {
    pub use dohle_zab::admission::{Hello, PROTOCOL_VERSION, Refusal, admit, is_of_same_founding};
}

pub mod codec {
    pub use dohle_zab::codec::{MessageError, decode, encode};
}

pub mod election {
    pub use dohle_zab::election::{Election, Outcome, Verdict, Vote};
}

pub mod founding {
    pub use dohle_zab::founding::{
        Answer, Conflict, Decision, Missing, Own, Past, Situation, are_strangers, can_be_alone,
    };
}

pub mod history {
    pub use dohle_zab::history::{History, Synchronization, follows};
}

pub mod message {
    pub use dohle_zab::message::{
        LearnerInfo, Message, Notification, Proposal, ProposalKind, Standing,
    };
}

pub mod options {
    pub use dohle_zab::options::{EnsembleError, NotLeading, PeerOptions};
}

pub mod peer {
    pub use dohle_zab::peer::{Peer, Phase};
}

pub mod ready {
    pub use dohle_zab::ready::{
        Answer, Event, Input, Persist, Ready, Receipt, Request, Snapshot, Write,
    };
}

pub mod settings {
    pub use dohle_zab::settings::Settings;
}

pub mod standalone {
    pub use dohle_zab::standalone::{Rival, stand_alone};
}

pub mod status {
    pub use dohle_zab::status::{LearnerStatus, Role, Status};
}

pub mod voters {
    pub use dohle_zab::voters::{InvalidVoters, MAX_HOST_BYTES, MAX_VOTERS, Voter, Voters};
}
