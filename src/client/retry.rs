//! Retry policy: which errors are retryable, and how long to back off.

use std::time::Duration;

use starling_core::rng::Rng;
use starling_core::wire::client::Code;

/// The longest wait before the first retry.
const BACKOFF_MIN: Duration = Duration::from_millis(10);

/// The longest wait before any retry.
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Whether the same request might succeed later or through another node.
pub(crate) fn is_retryable(code: Code) -> bool {
    match code {
        Code::Unavailable
        | Code::Timeout
        | Code::Overloaded
        | Code::NotReady
        | Code::RingChanged
        | Code::DiskFull
        | Code::RecordLost
        | Code::Connection => true,
        Code::BadKey
        | Code::ValueTooLarge
        | Code::RecordTooLarge
        | Code::TooManySiblings
        | Code::ContextTooLong
        | Code::ContextOfAnotherKey
        | Code::ContextDamaged
        | Code::OperationExpired
        | Code::Forbidden
        | Code::BadRequest => false,
    }
}

/// Whether the code means that too few of the key's replicas are available: they are unreachable, their disks
/// are full, or their records are corrupt.
pub(crate) fn too_few_replicas(code: Code) -> bool {
    matches!(code, Code::Unavailable | Code::DiskFull | Code::RecordLost)
}

/// The delay before retry `n`, counted from 1. Doubles from 10 ms to 500 ms, minus up to half as jitter, so
/// that clients that were rejected together do not retry together.
pub(crate) fn backoff(n: u32, rng: &mut Rng) -> Duration {
    let doubled = BACKOFF_MIN.saturating_mul(1 << n.saturating_sub(1).min(16)).min(BACKOFF_MAX);
    let micros = doubled.as_micros() as u64;
    Duration::from_micros(rng.between(micros / 2, micros))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_limit_with_jitter() {
        let mut rng = Rng::from_number(1);
        for n in 1..40 {
            let longest = BACKOFF_MIN.saturating_mul(1 << (n - 1).min(10)).min(BACKOFF_MAX);
            let wait = backoff(n, &mut rng);
            assert!(wait >= longest / 2 && wait <= longest, "{n}: {wait:?}");
        }
        assert_ne!(backoff(9, &mut rng), backoff(9, &mut rng));
    }
}
