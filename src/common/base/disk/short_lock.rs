//! Asserts that no thread waits for a log directory's disk while it holds a partition's lock. The check exists only with the feature `test-hooks`.
//!
//! Calls that the kernel answers from memory are allowed: a file's length and modification time, and reads that fail on a cache miss. `open` is not
//! checked, because a lookup may open a file whose name it has prefetched.

#[cfg(any(test, feature = "test-hooks"))]
thread_local! {
    static HELD: std::cell::Cell<u32> = const { std::cell::Cell::new(0) };
}

/// Forbids disk I/O on this thread until it is dropped. Keep it beside the guard of the lock.
#[derive(Debug)]
pub struct ShortLock(std::marker::PhantomData<*const ()>);

impl ShortLock {
    #[inline]
    pub fn acquired() -> Self {
        #[cfg(any(test, feature = "test-hooks"))]
        HELD.set(HELD.get() + 1);
        Self(std::marker::PhantomData)
    }
}

#[cfg(any(test, feature = "test-hooks"))]
impl Drop for ShortLock {
    fn drop(&mut self) {
        HELD.set(HELD.get() - 1);
    }
}

#[inline]
pub(super) fn assert_none_held() {
    #[cfg(any(test, feature = "test-hooks"))]
    assert!(
        HELD.get() == 0 || std::thread::panicking(),
        "disk I/O under a partition's lock"
    );
}
