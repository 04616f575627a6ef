//! Reads all matches of a query, oldest first and one page at a time, for exports and copies.
//!
//! A scan fails rather than skip a partition. It ends at the offsets that were the end of the topic when it began.

use std::sync::Arc;
use std::time::Duration;

use crate::records::pager::Direction;
use crate::records::record_source::{Page, PageRequest, RecordSource};
use crate::topics::topic_pages::no_leader;
use dohle_client::ClientError;
use dohle_pages::response::PageError;

/// After each page, other users get a turn at the broker's reader slots.
const PAGE_TIME: Duration = Duration::from_secs(1);
const PAGE_COUNT: usize = 2000;

pub(crate) struct Scan {
    pub(crate) source: Arc<RecordSource>,
    /// `None` after the last page.
    remaining: Option<PageRequest>,
}

impl Scan {
    pub(crate) fn new(source: Arc<RecordSource>) -> Self {
        let remaining = Some(PageRequest {
            direction: Direction::Newer,
            count: PAGE_COUNT,
            ..PageRequest::new(&source.query)
        });
        Self { source, remaining }
    }

    /// Drop each page before requesting the next one, because a page holds a memory lease.
    pub(crate) async fn next_page(&mut self) -> Result<Option<Page>, PageError> {
        let Some(mut request) = self.remaining.take() else {
            return Ok(None);
        };
        let page = self.source.read(&request, PAGE_TIME).await?;
        if !page.unavailable.is_empty() {
            let message = format!(
                "{}; retry, or select another partition",
                no_leader(&page.unavailable)
            );
            return Err(ClientError::Other(message).into());
        }
        if page.remaining > 0 {
            if page.covered == 0 {
                return Err(
                    ClientError::Other("timed out while fetching records".to_owned()).into(),
                );
            }
            request.after = Some(page.newer.clone());
            request.before.get_or_insert_with(|| page.end.clone());
            self.remaining = Some(request);
        }
        Ok(Some(page))
    }
}
