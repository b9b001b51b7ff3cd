//! Key distributions for `starling bench`.

use starling_core::rng::Rng;

/// The Zipf exponent that YCSB uses. With 10,000 keys, the hottest key gets a tenth of all operations.
const EXPONENT: f64 = 0.99;

/// How operations are spread over the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Distribution {
    /// All keys are equally likely
    Uniform,
    /// A few keys get most of the operations
    Zipf,
}

/// Picks key indices at random.
#[derive(Debug)]
pub(super) struct KeyPicker {
    keys: u32,
    zipf: Option<Zipf>,
}

/// The constants of Gray's method (SIGMOD 1994, "Quickly generating billion-record synthetic databases"), which draws
/// from an approximate Zipf distribution in constant time.
#[derive(Debug)]
struct Zipf {
    /// The sum of 1 / rank^exponent over all ranks.
    sum: f64,
    eta: f64,
}

impl KeyPicker {
    pub(super) fn new(distribution: Distribution, keys: u32) -> KeyPicker {
        let zipf = (distribution == Distribution::Zipf && keys > 2).then(|| {
            let weight = |rank: u32| f64::from(rank).powf(-EXPONENT);
            let sum = (1..=keys).map(weight).sum();
            let eta = (1.0 - (2.0 / f64::from(keys)).powf(1.0 - EXPONENT)) / (1.0 - (1.0 + weight(2)) / sum);
            Zipf { sum, eta }
        });
        KeyPicker { keys, zipf }
    }

    pub(super) fn count(&self) -> u32 {
        self.keys
    }

    /// The zero-based index of the next key.
    pub(super) fn pick(&self, rng: &mut Rng) -> u32 {
        let Some(Zipf { sum, eta }) = &self.zipf else { return rng.below(u64::from(self.keys)) as u32 };
        // 53 random bits fill the mantissa.
        let share = (rng.bits() >> 11) as f64 / (1_u64 << 53) as f64;
        if share * sum < 1.0 {
            return 0;
        }
        if share * sum < 1.0 + 0.5_f64.powf(EXPONENT) {
            return 1;
        }
        let rank = f64::from(self.keys) * (eta * share - eta + 1.0).powf(1.0 / (1.0 - EXPONENT));
        (rank as u32).min(self.keys - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts how often each of 1,000 keys is picked.
    fn draw(distribution: Distribution) -> Vec<u32> {
        let (picker, mut rng) = (KeyPicker::new(distribution, 1_000), Rng::from_number(1));
        let mut counts = vec![0; 1_000];
        (0..100_000).for_each(|_| counts[picker.pick(&mut rng) as usize] += 1);
        counts
    }

    #[test]
    fn zipf_draws_each_rank_in_inverse_proportion() {
        let counts = draw(Distribution::Zipf);
        // The sum of 1 / rank^0.99 over 1,000 ranks is 7.73.
        for (rank, expected) in [(1, 12_940.0), (2, 6_515.0), (10, 1_324.0), (100, 135.5)] {
            let (first, last) = (rank - rank / 5, rank + rank / 5);
            let around: u32 = counts[first - 1..last].iter().sum();
            let mean = f64::from(around) / (last - first + 1) as f64;
            assert!((0.85..1.15).contains(&(mean / expected)), "rank {rank}: {mean}, expected {expected}");
        }
    }

    #[test]
    fn uniform_draws_all_keys_equally_often() {
        let counts = draw(Distribution::Uniform);
        assert!(counts.iter().all(|count| (50..150).contains(count)));
    }

    #[test]
    fn every_key_of_a_small_key_space_is_drawn() {
        for keys in 1..4 {
            let (picker, mut rng) = (KeyPicker::new(Distribution::Zipf, keys), Rng::from_number(1));
            let mut drawn: Vec<_> = (0..1_000).map(|_| picker.pick(&mut rng)).collect();
            drawn.sort_unstable();
            drawn.dedup();
            assert_eq!(drawn, (0..keys).collect::<Vec<_>>());
        }
    }
}
