//! Bugs that brokers have shipped with, which the simulation must detect.

use dohle_base::types::{LeaderEpoch, Offset};
use dohle_partition_driver::partition::Partition;
use dohle_partition_logic::fetcher::Position;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Mutation {
    #[default]
    None,
    /// After a leader change, a follower truncates to its high watermark without asking the leader (KAFKA-1211, KIP-101).
    TruncateToHighWatermark,
    /// A follower never truncates.
    TruncateNothing,
    /// The leader returns the end offset of the follower's last epoch, but not the preceding epoch that it actually has (KAFKA-6361, KIP-279).
    TruncateToEndOfEpoch,
    /// After the initial log comparison, a follower's fetches omit the leader epoch. A delayed fetch then counts for the next leader (KIP-320).
    FetchWithoutEpoch,
    /// A follower reports records that are not durable yet.
    AnswerBeforeFlush,
    /// A follower sends the correct durable offset in its fetch, but sends the flush report before the flush has completed.
    ReportBeforeFlush,
    /// A follower fetches while it flushes, although its leader may be a release that ignores durable offsets.
    PipelineWithoutConfirmation,
    /// After reconnecting, a follower still assumes that its leader supports durable offsets, although the leader may have been downgraded.
    KeepConfirmationAfterReconnect,
    /// No replica waits for a flush, although machines lose power.
    CommitInMemory,
    /// The last in-sync replica becomes the leader again, even if it has lost data (KIP-966).
    LastInSyncStays,
    /// The controller is not notified that a disk was replaced by an empty one.
    ReplaceDiskUnseen,
    /// Replicas stay in the ELR after `min.insync.replicas` is lowered and the leader commits alone.
    EligibleForEver,
    /// If an ISR change gets no response, the leader assumes that the previous ISR still applies.
    ForgetUnanswered,
    /// Batches are appended without sequence numbers.
    ForgetSequences,
    /// Consumers can read uncommitted records.
    ShowEverything,
    /// Consumers omit the leader epoch, and so trust any node that considers itself the leader (KIP-320).
    ReadWithoutEpoch,
    /// A restarted node serves with its previous process's metadata until it is registered.
    ServeUnregistered,
    /// Pending produce requests fail when their leader gets a new epoch, so producers write duplicates.
    EndWaitsWithEpoch,
    /// When `durable.acks` is enabled, records acknowledged earlier are assumed to be durable too.
    JudgeByTodaysOption,
    /// A restarted replica always leaves the ISR, even if its disk has all records.
    ForgetWhoStartsAgain,
    /// A replica that acknowledges from memory is assumed to have lost its tail, even after a clean shutdown has flushed it.
    ForgetCleanStops,
    /// After unclean elections are enabled, no election happens until another event triggers a leader change.
    ElectLater,
    /// Records that a follower has truncated stay in its journal.
    ForgetCuts,
    /// Stored state is matched to a log by topic name, even if it belongs to an earlier topic.
    BelieveNames,
    /// Any directory named like a log is treated as one, and is deleted if it belongs to no topic.
    DeleteStrangers,
    /// A node that leads no partitions stops without notifying the leaders that it follows.
    StopWithoutLeave,
    /// A restarted node is assumed to have all that it acknowledged, even if an in-sync replica has more.
    BelieveTheDisk,
    /// A request to another broker waits for its timeout, even if that broker was replaced long ago.
    WaitForTheReplaced,
    /// Only one command per interval restores preferred leaders, however many are pending.
    ReturnSomeLeaders,
    /// Once a new broker has its share of replicas, preferred leaders are restored regardless of the configuration.
    MoveLeadersOnJoining,
    /// The first log directory is formatted before the others are inspected.
    FormatBeforeLooking,
    /// Any directory in `log.dirs` becomes a log directory, whatever it contains.
    TakeAnyFolder,
    /// A leader throttles every follower outside the ISR, even one that the high watermark waits for.
    ThrottleOutsideIsr,
    /// A follower throttles itself whenever it is below the high watermark, even if its leader waits for it.
    ThrottleBelowHighWatermark,
}

impl Mutation {
    /// Whether a leader gives up its leadership to a replica with more records. The brokers that had these bugs did not do so, and it would mask some
    /// of the bugs.
    pub(super) fn yields(self) -> bool {
        self == Mutation::None
    }

    /// Whether a leader checks where a follower's log diverges.
    pub(super) fn compares_epochs(self) -> bool {
        !matches!(
            self,
            Mutation::TruncateToHighWatermark
                | Mutation::TruncateNothing
                | Mutation::TruncateToEndOfEpoch
        )
    }

    /// The truncation offset that a leader returned before KIP-279, if any.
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

/// The start offset of the leader's first epoch after `wanted`.
fn end_of_epoch(epochs: &[(LeaderEpoch, Offset)], wanted: LeaderEpoch) -> Option<Offset> {
    let mut later = epochs.iter().filter(|(epoch, _)| *epoch > wanted);
    later.next().map(|(_, start)| *start)
}
