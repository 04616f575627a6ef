//! A timeout for connections that make no progress.

use std::time::Duration;

use ureq::Error;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, NextTimeout, Transport, time,
};

/// Limits each read and write. `ureq`'s own timeouts limit whole phases, whose duration depends on the size and the link.
#[derive(Debug)]
pub(crate) struct IdleTimeout(pub(crate) Duration);

impl<In: Transport> Connector<In> for IdleTimeout {
    type Out = IdleTransport<In>;

    fn connect(
        &self,
        _: &ConnectionDetails<'_>,
        chained: Option<In>,
    ) -> Result<Option<Self::Out>, Error> {
        Ok(chained.map(|inner| IdleTransport {
            inner,
            limit: self.0,
        }))
    }
}

#[derive(Debug)]
pub(crate) struct IdleTransport<In> {
    inner: In,
    limit: Duration,
}

fn limited(mut timeout: NextTimeout, limit: Duration) -> NextTimeout {
    if *timeout.after > limit {
        timeout.after = time::Duration::Exact(limit);
    }
    timeout
}

impl<In: Transport> Transport for IdleTransport<In> {
    fn buffers(&mut self) -> &mut dyn Buffers {
        self.inner.buffers()
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.inner
            .transmit_output(amount, limited(timeout, self.limit))
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.inner.await_input(limited(timeout, self.limit))
    }

    fn is_open(&mut self) -> bool {
        self.inner.is_open()
    }

    fn is_tls(&self) -> bool {
        self.inner.is_tls()
    }
}
