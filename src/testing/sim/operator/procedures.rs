//! The manual's procedures as lists of steps, and every slip that can be derived from them.

/// A machine's number is also its node id and its port, unless a slip changes its file. Machines 1 to 4 are running, and machine 5 is new.
pub(super) type MachineId = i32;

pub(super) const MACHINES: [MachineId; 5] = [1, 2, 3, 4, 5];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Start(MachineId, Option<Defect>),
    Stop(MachineId),
    /// Suspends the process, which keeps its connections open.
    Pause(MachineId),
    /// Has no effect while the node is running.
    ReplaceDisk(MachineId),
    /// Like `dohle drain`, returns when the broker is empty.
    Drain(MachineId),
    Unregister(MachineId),
    /// Makes this broker the preferred leader of one partition.
    Reassign(MachineId),
    ElectPreferred,
    /// The operator abandons the procedure if this takes too long.
    AwaitInSync,
    /// Replaces the file's `Line::old` with `Line::new`. In a procedure without this step, every file has the new one.
    Edit(MachineId),
}

/// A mistake in how a node is started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Defect {
    /// The file has that machine's node id.
    FileOf(MachineId),
    /// The machine is a clone, which was taken when the run began.
    CloneOf(MachineId),
    AddressOf(MachineId),
    UnusedAddress,
    /// The file lacks the line with this index.
    MissingLine(usize),
    MissingVolume,
    /// The object store's URL is right, but leads to a directory that no other machine has.
    UnmountedShare,
    /// The file has `observer.topics`, and lacks the line.
    EdgeFile,
}

/// The options in every node's file that keep the old records, and the earlier ones, which delete them.
pub(super) struct Line {
    pub old: &'static str,
    pub new: &'static str,
}

/// The first `OMITTABLE` lines replace a default.
pub(super) const LINES: [Line; 3] = [
    Line {
        old: "",
        new: "log.retention.ms=-1",
    },
    Line {
        old: "",
        new: "log.cleanup.policy=compact",
    },
    Line {
        old: "log.retention.ms=-1 log.retention.bytes=1000",
        new: "log.retention.ms=-1 log.retention.bytes=-1",
    },
];
const OMITTABLE: usize = 2;

impl Step {
    fn machine(&mut self) -> Option<&mut MachineId> {
        match self {
            Self::Start(id, _)
            | Self::Stop(id)
            | Self::Pause(id)
            | Self::Edit(id)
            | Self::ReplaceDisk(id)
            | Self::Drain(id)
            | Self::Unregister(id)
            | Self::Reassign(id) => Some(id),
            Self::ElectPreferred | Self::AwaitInSync => None,
        }
    }
}

fn procedures() -> Vec<(&'static str, Vec<Step>)> {
    use Step::*;
    let start = |id| Start(id, None);
    let rolling = (1..=4).flat_map(|id| [Stop(id), start(id), AwaitInSync]);
    let change = (1..=4).flat_map(|id| [Edit(id), Stop(id), start(id), AwaitInSync]);
    let full_stop = (1..=4).map(Stop).chain((1..=4).rev().map(start));
    vec![
        ("add a broker", vec![start(5)]),
        ("remove a broker", vec![Drain(4), Stop(4), Unregister(4)]),
        (
            "replace a node",
            vec![start(5), Drain(2), Stop(2), Unregister(2)],
        ),
        (
            "replace a disk",
            vec![Stop(3), ReplaceDisk(3), start(3), AwaitInSync],
        ),
        (
            "move a partition to a new broker",
            vec![start(5), Reassign(5), AwaitInSync, ElectPreferred],
        ),
        ("rolling restart", rolling.chain([ElectPreferred]).collect()),
        ("full restart", full_stop.collect()),
        ("raise the retention", change.collect()),
    ]
}

/// A procedure as the operator carries it out.
#[derive(Debug, Clone)]
pub(super) struct Attempt {
    pub name: String,
    pub steps: Vec<Step>,
    pub is_correct: bool,
}

impl Attempt {
    pub fn changes_files(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Edit(_)))
    }
}

/// Every procedure without a slip, and with each single slip.
pub(super) fn attempts() -> Vec<Attempt> {
    let mut all = Vec::new();
    for (name, steps) in procedures() {
        let attempt = |slip: &str, steps: Vec<Step>| Attempt {
            name: format!("{name}: {slip}"),
            steps,
            is_correct: slip == "no slip",
        };
        all.push(attempt("no slip", steps.clone()));
        // The nodes share one file, or one template.
        for defect in (0..OMITTABLE).map(Defect::MissingLine) {
            let with_defect = |step: &Step| match *step {
                Step::Start(id, _) => Step::Start(id, Some(defect)),
                step => step,
            };
            let changed = steps.iter().map(with_defect).collect();
            let shared = attempt(&format!("every file has {defect:?}"), changed);
            // A line that no process has ever had protects nothing.
            all.extend(Some(shared).filter(|shared| !shared.changes_files()));
        }
        for at in 0..steps.len() {
            for (slip, length, replacement) in slips(&steps[at..]) {
                let mut changed = steps.clone();
                changed.splice(at..at + length, replacement);
                all.push(attempt(&format!("{:?} {slip}", steps[at]), changed));
            }
        }
    }
    all
}

/// The slips in the first of `steps`: a description, the number of steps that are replaced, and their replacement.
fn slips(steps: &[Step]) -> Vec<(String, usize, Vec<Step>)> {
    let mut step = steps[0];
    let own = step.machine().copied();
    let others = || MACHINES.into_iter().filter(move |id| Some(*id) != own);
    let mut slips = vec![
        ("is skipped".to_owned(), 1, vec![]),
        ("is repeated".to_owned(), 1, vec![step, step]),
    ];
    if let Some(next) = steps.get(1) {
        slips.push(("is swapped".to_owned(), 2, vec![*next, step]));
    }
    for other in others() {
        let mut moved = step;
        if let Some(machine) = moved.machine() {
            *machine = other;
            slips.push((format!("is run on node {other}"), 1, vec![moved]));
        }
        let while_down = vec![Step::Stop(other), step, Step::Start(other, None)];
        slips.push((format!("is run while node {other} is down"), 1, while_down));
    }
    if let Step::Unregister(id) = step {
        let returning = vec![step, Step::Start(id, None)];
        slips.push(("is followed by a start".to_owned(), 1, returning));
    }
    if let Step::Start(id, _) = step {
        let copies = others().filter(|other| *other != 5).flat_map(|other| {
            [Defect::FileOf, Defect::CloneOf, Defect::AddressOf].map(|defect| defect(other))
        });
        // A clone is a new machine. On any other, it would also destroy that machine's disk, which is a second slip.
        let copies = copies.filter(|defect| id == 5 || !matches!(defect, Defect::CloneOf(_)));
        let lines = (0..OMITTABLE).map(Defect::MissingLine);
        let defects = copies.chain(lines);
        for defect in defects.chain([
            Defect::UnusedAddress,
            Defect::MissingVolume,
            Defect::UnmountedShare,
            Defect::EdgeFile,
        ]) {
            let start = Step::Start(id, Some(defect));
            slips.push((format!("has {defect:?}"), 1, vec![start]));
            if let Defect::CloneOf(original) = defect {
                let steps = vec![Step::Pause(original), start];
                slips.push((format!("has {defect:?}, which is paused"), 1, steps));
            }
        }
    }
    slips
}
