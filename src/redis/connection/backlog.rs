//! A queue of requests, packed so that each takes no more memory than it had on the wire. A parsed `SET` of a short
//! value takes several times as much.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes};

use crate::resp::Request;

const BLOCK_BYTES: usize = 16 << 10;

/// A request that waits for its turn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Waiting {
    Request(Request),
    /// Only the command's name was kept.
    TooLarge(Bytes),
}

/// A request is stored as its number of words, and then each word after its length. Zero words mean
/// [`Waiting::TooLarge`], and are followed by the name.
#[derive(Default)]
pub(super) struct Backlog {
    /// Each holds whole requests.
    blocks: VecDeque<Box<[u8]>>,
    /// How much of the first block has been popped.
    offset: usize,
    /// The newest requests, which do not fill a block yet.
    tail: Vec<u8>,
    bytes: usize,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn push(&mut self, waiting: &Waiting) {
        let (count, name, arguments) = match waiting {
            Waiting::Request(Request { name, arguments }) => (arguments.len() + 1, name, &arguments[..]),
            Waiting::TooLarge(name) => (0, name, &[][..]),
        };
        let before = self.tail.len();
        self.tail.put_u32(count as u32);
        for word in [name].into_iter().chain(arguments) {
            self.tail.put_u32(word.len() as u32);
            self.tail.extend_from_slice(word);
        }
        self.bytes += self.tail.len() - before;
        if self.tail.len() >= BLOCK_BYTES {
            self.finish_block();
        }
    }

    pub(super) fn pop(&mut self) -> Option<Waiting> {
        if self.blocks.is_empty() && !self.tail.is_empty() {
            self.finish_block();
        }
        let block = self.blocks.front()?;
        let mut rest = &block[self.offset..];
        let count = rest.get_u32();
        let mut word = || {
            let length = rest.get_u32() as usize;
            rest.copy_to_bytes(length)
        };
        let (name, arguments) = (word(), (1..count).map(|_| word()).collect());
        self.offset = block.len() - rest.len();
        if rest.is_empty() {
            self.bytes -= std::mem::take(&mut self.offset);
            self.blocks.pop_front();
            if self.blocks.is_empty() {
                self.blocks.shrink_to_fit();
            }
        }
        Some(if count == 0 { Waiting::TooLarge(name) } else { Waiting::Request(Request { name, arguments }) })
    }

    /// Makes a copy, because an allocator may not return the spare capacity of a vector that shrinks.
    fn finish_block(&mut self) {
        self.blocks.push_back(std::mem::take(&mut self.tail)[..].into());
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;

    fn waiting() -> impl Strategy<Value = Waiting> {
        let word = (any::<u8>(), prop_oneof![0..4_usize, 0..BLOCK_BYTES]);
        vec(word.prop_map(|(byte, length)| Bytes::from(vec![byte; length])), 0..4).prop_map(|words| {
            Request::from_words(words).map_or(Waiting::TooLarge("set".into()), Waiting::Request)
        })
    }

    proptest! {
        #![proptest_config(starling_core::rng::seeded_cases(100))]

        #[test]
        fn requests_leave_in_order_and_free_their_memory(pushes in vec(option::weighted(0.6, waiting()), 0..40)) {
            let (mut backlog, mut model) = (Backlog::default(), VecDeque::new());
            for push in pushes.into_iter().chain(vec![None; 40]) {
                match push {
                    Some(waiting) => backlog.push(model.push_back_mut(waiting)),
                    None => prop_assert_eq!(backlog.pop(), model.pop_front()),
                }
                prop_assert_eq!(backlog.is_empty(), model.is_empty());
            }
            prop_assert_eq!(backlog.blocks.capacity() + backlog.tail.capacity(), 0);
        }
    }
}
