//! Lets applications take turns in the queues of the memory budget.

use super::{Application, Permits};
use dohle_base::memory::{Budget, Lease, Purpose};

/// The caller must poll or drop the future, because the application's other leases of a similar size wait behind it.
pub async fn lease_in_turn(
    budget: &Budget,
    application: Application,
    purpose: Purpose,
    bytes: usize,
) -> Lease {
    static TURNS: Permits = Permits::new(1);
    let _turn = match budget.usage(purpose).waiters {
        0 => None,
        _ => Some(
            TURNS
                .acquire(application.part((purpose, bytes.next_power_of_two())))
                .await,
        ),
    };
    budget.acquire(purpose, bytes).await
}
