//! Runs alternative attempts with staggered starts and takes the first success (RFC 8305, *Happy Eyeballs*).

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

/// Delay before the next address of the same node is dialled in parallel, as RFC 8305 recommends.
pub const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);

/// Starts the attempts in order, each one as soon as an earlier one fails or a `pause` has ended. Returns the
/// first success and drops the other attempts. If all fail, returns the errors in the order they occurred.
pub async fn first_success<A, P, T, E>(
    attempts: impl IntoIterator<Item = A>,
    pause: impl Fn() -> P,
) -> Result<T, Vec<E>>
where
    A: Future<Output = Result<T, E>>,
    P: Future + Unpin,
{
    let mut waiting = attempts.into_iter();
    let mut running: Vec<Pin<Box<A>>> = waiting.next().map(Box::pin).into_iter().collect();
    let mut errors = Vec::new();
    let mut timer = Some(pause());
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
            let is_next_due =
                errors.len() > before || timer.take_if(|timer| Pin::new(timer).poll(cx).is_ready()).is_some();
            if is_next_due && let Some(attempt) = waiting.next() {
                running.push(Box::pin(attempt));
                timer = Some(pause());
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
    use std::future::{pending, ready};
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    /// Polls attempts that finish immediately with these outcomes; `None` hangs for ever.
    fn run<P: Future<Output = ()> + Unpin>(
        outcomes: &[Option<Result<u8, u8>>],
        pause: fn() -> P,
    ) -> Poll<Result<u8, Vec<u8>>> {
        let attempts = outcomes.iter().map(|outcome| async {
            match outcome {
                Some(outcome) => *outcome,
                None => pending().await,
            }
        });
        pin!(first_success(attempts, pause)).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn next_attempt_starts_immediately_after_a_failure() {
        assert_eq!(run(&[Some(Err(1)), Some(Err(2)), Some(Ok(3)), Some(Ok(4))], pending), Poll::Ready(Ok(3)));
        assert_eq!(run(&[Some(Err(1)), Some(Err(2))], pending), Poll::Ready(Err(vec![1, 2])));
        assert_eq!(run(&[], pending), Poll::Ready(Err(Vec::new())));
    }

    #[test]
    fn next_attempt_starts_after_the_pause_when_one_hangs() {
        assert_eq!(run(&[None, None, Some(Ok(3))], pending), Poll::Pending);
        assert_eq!(run(&[None, None, Some(Ok(3))], || ready(())), Poll::Ready(Ok(3)));
    }
}
