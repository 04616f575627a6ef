//! Derives the slips of each procedure from its steps. It omits only slips that cannot differ from the correct procedure.

use std::collections::BTreeSet;
use std::fmt;

use super::procedures::{Act, PROCEDURES, Procedure, REPLACE, Step, UNREGISTER, on};
use super::starts::WrongStart;

/// The first number is the index of a step, and the second is a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Slip {
    /// The control: every step must succeed.
    None,
    Skip(usize),
    Repeat(usize),
    SwapWithNext(usize),
    /// The step is typed on another node's machine.
    OnMachine(usize, u16),
    /// The command names another node.
    ForNode(usize, u16),
    /// The node is killed before the step, and started after it.
    WhileDown(usize, u16),
    Start(WrongStart),
    /// The node is started again after the procedure has removed it.
    StartAfterRemoval(u16),
}

#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    pub(super) procedure: &'static Procedure,
    pub(super) slip: Slip,
}

impl Act {
    /// Whether the act only changes files or waits. Repeating it changes nothing, and neither does the failure of another node.
    fn is_passive(self) -> bool {
        matches!(
            self,
            Self::Edit(_) | Self::EraseDisks | Self::CopyFirstDisk | Self::Await(_)
        )
    }

    fn depends_on_machine(self) -> bool {
        match self {
            Self::Run(line) => line.contains("{local-") || line.contains("{disks}"),
            Self::Await(_) => false,
            _ => true,
        }
    }

    fn names_node(self) -> bool {
        matches!(self, Self::Run(line) if line.contains("{id}") || line.contains("{local-"))
    }
}

/// Whether one step only changes files, and the other does not run on that machine.
fn are_independent(first: Step, second: Step) -> bool {
    let changes_files = |step: Step| step.act.is_passive() && !matches!(step.act, Act::Await(_));
    first.machine != second.machine && (changes_files(first) || changes_files(second))
}

impl Procedure {
    /// The nodes that run after the first `count` steps.
    pub(super) fn running_after(&self, count: usize) -> BTreeSet<u16> {
        let mut running = BTreeSet::from_iter(1..=self.nodes);
        for step in self.setup.iter().chain(&self.steps[..count]) {
            match step.act {
                Act::Start | Act::Launch => drop(running.insert(step.machine)),
                Act::Stop | Act::Kill => drop(running.remove(&step.machine)),
                _ => {}
            }
        }
        running
    }

    fn slips_of_step(&self, index: usize) -> Vec<Slip> {
        let (step, running) = (self.steps[index], self.running_after(index));
        let other = |order: [u16; 3]| {
            let mut others = order.into_iter().filter(|node| *node != step.node);
            others.find(|node| running.contains(node))
        };
        let mut slips = vec![Slip::Skip(index)];
        if !step.act.is_passive() && step.act != Act::Stop {
            slips.push(Slip::Repeat(index));
        }
        if let Some(&next) = self.steps.get(index + 1)
            && !are_independent(step, next)
        {
            slips.push(Slip::SwapWithNext(index));
        }
        if let Some(node) = other([1, 3, 2]) {
            slips.extend(
                step.act
                    .depends_on_machine()
                    .then_some(Slip::OnMachine(index, node)),
            );
            slips.extend(step.act.names_node().then_some(Slip::ForNode(index, node)));
        }
        if !step.act.is_passive() {
            // Node 3 is usually the active controller.
            let own =
                Some(step.node).filter(|node| step.act.names_node() && running.contains(node));
            let down = other([3, 1, 2]).into_iter().chain(own);
            slips.extend(down.map(|node| Slip::WhileDown(index, node)));
        }
        slips
    }

    fn slips(&self) -> Vec<Slip> {
        let mut slips = vec![Slip::None];
        slips.extend((0..self.steps.len()).flat_map(|index| self.slips_of_step(index)));
        // Without its only step, the procedure would not take place.
        slips.retain(|slip| self.steps.len() > 1 || *slip != Slip::Skip(0));
        if self.has_start_slips {
            let starts = WrongStart::all(self.nodes, self.steps[0].machine);
            slips.extend(starts.into_iter().map(Slip::Start));
        }
        let removals = self
            .steps
            .iter()
            .filter(|step| matches!(step.act, Act::Run(UNREGISTER | REPLACE)));
        slips.extend(removals.map(|step| Slip::StartAfterRemoval(step.node)));
        slips
    }
}

impl Scenario {
    pub fn all() -> Vec<Self> {
        let of = |procedure: &'static Procedure| {
            let slips = procedure.slips().into_iter();
            slips.map(move |slip| Self { procedure, slip })
        };
        PROCEDURES.iter().flat_map(of).collect()
    }

    /// The page and the sections that describe the procedure.
    pub fn source(&self) -> String {
        let (page, headings) = self.procedure.manual;
        format!("docs/{page}: {}", headings.join("; "))
    }

    pub fn is_control(&self) -> bool {
        self.slip == Slip::None
    }

    /// The steps that the operator performs.
    pub(super) fn steps(&self) -> Vec<Step> {
        let mut steps = self.procedure.steps.to_vec();
        match self.slip {
            Slip::Skip(index) => drop(steps.remove(index)),
            Slip::Repeat(index) => steps.insert(index, steps[index]),
            Slip::SwapWithNext(index) => steps.swap(index, index + 1),
            Slip::OnMachine(index, machine) => steps[index].machine = machine,
            Slip::ForNode(index, node) => steps[index] = on(node, steps[index].act),
            Slip::StartAfterRemoval(node) => steps.push(on(node, Act::Launch)),
            Slip::None | Slip::WhileDown(..) | Slip::Start(_) => {}
        }
        steps
    }
}

/// Steps are numbered from 1.
impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/", self.procedure.name)?;
        match self.slip {
            Slip::None => write!(f, "no-slip"),
            Slip::Skip(index) => write!(f, "step-{}-skipped", index + 1),
            Slip::Repeat(index) => write!(f, "step-{}-repeated", index + 1),
            Slip::SwapWithNext(index) => write!(f, "step-{}-after-{}", index + 1, index + 2),
            Slip::OnMachine(index, node) => write!(f, "step-{}-on-machine-{node}", index + 1),
            Slip::ForNode(index, node) => write!(f, "step-{}-for-node-{node}", index + 1),
            Slip::WhileDown(index, node) => write!(f, "step-{}-while-{node}-is-down", index + 1),
            Slip::Start(start) => write!(f, "{start}"),
            Slip::StartAfterRemoval(_) => write!(f, "started-after-removal"),
        }
    }
}
