//! Mistakes that brokers have been shipped with, to see that the simulation finds them.

use dohle_base::types::{LeaderEpoch, Offset};
use dohle_replication::fetcher::Position;
use dohle_runtime::replicas::partition::Partition;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Mutation {
    #[default]
    None,
    /// A follower of a new leader cuts its log to its high watermark, and asks for no more (KAFKA-1211, KIP-101).
    TruncateToHighWatermark,
    /// It cuts nothing.
    TruncateNothing,
    /// It is told where its last epoch ended on the leader, not which one the leader had before its own (KAFKA-6361, KIP-279).
    TruncateToEndOfEpoch,
    /// Once a follower's log is compared, its fetches name no epoch: a late one counts for the next leader (KIP-320).
    FetchWithoutEpoch,
    /// It says that it has what its disk does not have yet.
    AnswerBeforeFlush,
    /// A follower lists the right durable offset in its fetch, but reports the flush before it has ended.
    ReportBeforeFlush,
    /// A follower fetches while it flushes, although its leader may be a release that ignores durable offsets.
    PipelineWithoutConfirmation,
    /// A follower relies on the confirmation of an earlier connection, although the leader may have been rolled back since.
    KeepConfirmationAfterReconnect,
    /// Nobody waits for a disk, and machines lose their power.
    CommitInMemory,
    /// Whoever is last in sync leads again, whatever its disk has lost (KIP-966).
    LastInSyncStays,
    /// The controller is not told that a disk is another one, and empty.
    ReplaceDiskUnseen,
    /// Who was eligible to lead stays so, though `min.insync.replicas` is lower now and the leader commits alone.
    EligibleForEver,
    /// Where no answer says what became of an ISR, the one before counts.
    ForgetUnanswered,
    /// Batches are taken without their numbers.
    ForgetSequences,
    /// Consumers are shown what is not committed.
    ShowEverything,
    /// Consumers name no epoch: they listen to whoever takes itself for the leader (KIP-320).
    ReadWithoutEpoch,
    /// A node that starts again serves by the metadata of its last life, until it is registered.
    ServeUnregistered,
    /// Who waits for a leader is sent away when that gets a new epoch: its producers write again what is there.
    EndWaitsWithEpoch,
    /// Where acknowledged records are to be on disk from now on, they are taken to have been there before.
    JudgeByTodaysOption,
    /// Whoever starts again is in sync no more, whatever its disk has.
    ForgetWhoStartsAgain,
    /// Who answers from memory is taken to have lost its end, though it has brought that to its disk and stopped.
    ForgetCleanStops,
    /// Where an unclean election is allowed from now on, it waits until somebody moves leaders.
    ElectLater,
    /// What a follower has cut stays in its journal.
    ForgetCuts,
    /// What is written down of a log is believed by the name of its topic, whichever one that was.
    BelieveNames,
    /// A folder is taken for a log by its name, and deleted where no topic has it.
    DeleteStrangers,
    /// Who leads nothing stops without a word to those that it follows.
    StopWithoutLeave,
    /// Who starts again is taken to have what it acknowledged, though a replica in sync shows that it has more.
    BelieveTheDisk,
    /// A request to another broker waits for its timeout, though that one was replaced long before.
    WaitForTheReplaced,
    /// One command brings preferred leaders back in each interval, however many are away.
    ReturnSomeLeaders,
    /// When a server that joins has its share, preferred leaders come back, whatever is said of them.
    MoveLeadersOnJoining,
    /// The first log directory is formatted before the others are looked at.
    FormatBeforeLooking,
    /// Whatever is named becomes a log directory.
    TakeAnyFolder,
}

impl Mutation {
    /// Those that chance finds in this world, with the seed that found it last. What takes a rarer chain of events is among the scenarios.
    pub(super) const FOUND_BY_CHANCE: [(Mutation, u64); 11] = [
        (Mutation::TruncateToHighWatermark, 28),
        (Mutation::TruncateNothing, 3),
        (Mutation::TruncateToEndOfEpoch, 24),
        (Mutation::AnswerBeforeFlush, 21),
        (Mutation::ReportBeforeFlush, 26),
        (Mutation::CommitInMemory, 38),
        (Mutation::ReplaceDiskUnseen, 56),
        (Mutation::ForgetSequences, 1),
        (Mutation::ShowEverything, 1),
        (Mutation::EndWaitsWithEpoch, 6),
        (Mutation::BelieveNames, 119),
    ];

    /// Whether a leader gives way to a replica that has more. None did beside these mistakes, and it would hide some of them.
    pub(super) fn yields(self) -> bool {
        self == Mutation::None
    }

    /// Whether a leader looks where a follower's log went another way.
    pub(super) fn compares_epochs(self) -> bool {
        !matches!(
            self,
            Mutation::TruncateToHighWatermark
                | Mutation::TruncateNothing
                | Mutation::TruncateToEndOfEpoch
        )
    }

    /// Where a follower was told to cut before KIP-279, if anywhere.
    pub(super) fn cut_of_old(self, leader: &Partition, follower: Position) -> Option<Offset> {
        if self != Mutation::TruncateToEndOfEpoch {
            return None;
        }
        let end = leader.with_log(|log| {
            let epochs = log.leader_epochs().entries().to_vec();
            end_of_epoch(&epochs, follower.last_fetched_epoch)
        });
        end.filter(|end| *end < follower.offset)
    }
}

/// Where the next epoch began that the leader knows of.
fn end_of_epoch(epochs: &[(LeaderEpoch, Offset)], wanted: LeaderEpoch) -> Option<Offset> {
    let mut later = epochs.iter().filter(|(epoch, _)| *epoch > wanted);
    later.next().map(|(_, start)| *start)
}
