//! Sets of rules, by their numbers in the file. The rules of an identity are a bitset ([`Bits`]).
//! Those that mention a name or a subject are a [`RuleSet`], which is a list while that is smaller.

/// A bit for each rule.
pub(super) type Bits = Box<[u64]>;

/// Numbers of rules, in order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum RuleSet {
    Few(Box<[u32]>),
    Many(Bits),
}

impl Default for RuleSet {
    fn default() -> Self {
        Self::Few(Box::default())
    }
}

/// An empty bitset with room for `count` rules.
pub(super) fn none_of(count: usize) -> Bits {
    vec![0; count.div_ceil(64)].into()
}

/// Whether the rule of this number is among them.
pub(super) fn has(bits: &[u64], number: u32) -> bool {
    bits[number as usize / 64] >> (number % 64) & 1 == 1
}

fn add(bits: &mut [u64], number: u32) {
    bits[number as usize / 64] |= 1 << (number % 64);
}

impl RuleSet {
    /// The set of these `numbers`, which are in ascending order, in a file of `count` rules. It
    /// takes the smaller form: two numbers need as much memory as one word of the bitset.
    pub(super) fn new(numbers: &[u32], count: usize) -> Self {
        let mut bits = none_of(count);
        if numbers.len() <= 2 * bits.len() {
            return Self::Few(numbers.into());
        }
        numbers.iter().for_each(|number| add(&mut bits, *number));
        Self::Many(bits)
    }

    /// Sets the bits of these rules in `bits`.
    pub(super) fn add_to(&self, bits: &mut [u64]) {
        match self {
            Self::Few(numbers) => numbers.iter().for_each(|number| add(bits, *number)),
            Self::Many(many) => bits.iter_mut().zip(many).for_each(|(all, some)| *all |= some),
        }
    }

    /// The intersection with `bits`, in ascending order.
    pub(super) fn among<'a>(&'a self, bits: &'a [u64]) -> impl Iterator<Item = u32> + 'a {
        // One of the two is empty. Chaining both gives one type of iterator for either form.
        let (few, many): (&[u32], &[u64]) = match self {
            Self::Few(numbers) => (numbers, &[]),
            Self::Many(many) => (&[], many),
        };
        let words = (0..).zip(many.iter().zip(bits).map(|(one, other)| one & other));
        few.iter()
            .copied()
            .filter(|number| has(bits, *number))
            .chain(words.flat_map(|(word, bits)| numbers_in(word, bits)))
    }
}

/// The numbers of the rules whose bits are set in the word with this index.
fn numbers_in(word: u32, mut bits: u64) -> impl Iterator<Item = u32> {
    std::iter::from_fn(move || {
        if bits == 0 {
            return None;
        }
        let lowest = bits.trailing_zeros();
        // This clears the lowest bit.
        bits &= bits - 1;
        Some(word * 64 + lowest)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A list and bits have the same numbers.
    #[test]
    fn lists_and_bits() {
        let (all, some) = ((0..1000).collect::<Vec<u32>>(), [3, 63, 64, 999]);
        let [many, few] = [&all[..], &some].map(|numbers| RuleSet::new(numbers, 1000));
        assert!(matches!((&many, &few), (RuleSet::Many(_), RuleSet::Few(_))));
        let [mut of_many, mut of_few] = [none_of(1000), none_of(1000)];
        many.add_to(&mut of_many);
        few.add_to(&mut of_few);
        assert_eq!(many.among(&of_many).collect::<Vec<_>>(), all);
        for (numbers, bits) in [(&many, &of_few), (&few, &of_many), (&few, &of_few)] {
            assert_eq!(numbers.among(bits).collect::<Vec<_>>(), some);
        }
    }
}
