//! Runs alternative attempts with staggered starts and takes the first success (RFC 8305, *Happy Eyeballs*).

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use async_io::Timer;

/// Delay before the next address of the same node is dialled in parallel, as RFC 8305 recommends.
pub const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);

/// Starts the attempts in order, each one as soon as an earlier one fails or `delay` has passed. Returns the
/// first success and drops the other attempts. If all fail, returns the errors in the order they occurred.
pub async fn first_success<A, T, E>(
    attempts: impl IntoIterator<Item = A>,
    delay: Duration,
) -> Result<T, Vec<E>>
where
    A: Future<Output = Result<T, E>>,
{
    let mut waiting = attempts.into_iter();
    let mut running: Vec<Pin<Box<A>>> = waiting.next().map(Box::pin).into_iter().collect();
    let mut errors = Vec::new();
    let mut timer = Timer::after(delay);
    poll_fn(|cx| {
        loop {
            let mut index = 0;
            let before = errors.len();
            while let Some(attempt) = running.get_mut(index) {
                match attempt.as_mut().poll(cx) {
                    Poll::Ready(Ok(done)) => return Poll::Ready(Ok(done)),
                    Poll::Ready(Err(error)) => {
                        errors.push(error);
                        drop(running.remove(index));
                    }
                    Poll::Pending => index += 1,
                }
            }
            let is_next_due = errors.len() > before || Pin::new(&mut timer).poll(cx).is_ready();
            if is_next_due && let Some(attempt) = waiting.next() {
                running.push(Box::pin(attempt));
                timer.set_after(delay);
            } else if running.is_empty() {
                return Poll::Ready(Err(std::mem::take(&mut errors)));
            } else {
                return Poll::Pending;
            }
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, pending};

    use super::*;

    /// Runs attempts that finish immediately with these outcomes; `None` hangs for ever.
    fn run(outcomes: &[Option<Result<u8, u8>>], delay: Duration) -> Result<u8, Vec<u8>> {
        let attempts = outcomes.iter().map(|outcome| async {
            match outcome {
                Some(outcome) => *outcome,
                None => pending().await,
            }
        });
        block_on(first_success(attempts, delay))
    }

    #[test]
    fn next_attempt_starts_immediately_after_a_failure() {
        let hour = Duration::from_secs(3_600);
        assert_eq!(run(&[Some(Err(1)), Some(Err(2)), Some(Ok(3)), Some(Ok(4))], hour), Ok(3));
        assert_eq!(run(&[Some(Err(1)), Some(Err(2))], hour), Err(vec![1, 2]));
        assert_eq!(run(&[], hour), Err(Vec::new()));
    }

    #[test]
    fn next_attempt_starts_after_the_delay_when_one_hangs() {
        assert_eq!(run(&[None, None, Some(Ok(3))], Duration::from_millis(1)), Ok(3));
    }
}
