//! The invariants of a bridge, as assertions. The simulator checks them after each input.

use super::{Forwarder, State};

impl Forwarder {
    /// Asserts the invariants of the bridge:
    ///
    /// * `[bridge cursor]` No cursor, stored or not, has passed a message that is still queued.
    /// * `[bridge memory]` The bytes of the queue, which limit reading, are counted correctly.
    /// * `[bridge window]` A message counts as sent exactly while its PUBACK is outstanding.
    /// * `[bridge letters]` A message counts as refused exactly while it awaits its dead letter.
    ///
    /// # Panics
    /// If an invariant is broken, with its name.
    pub fn check_invariants(&self) {
        for key in self.cursors.keys() {
            let queued = self
                .queue
                .iter()
                .filter(|entry| entry.source == key && !entry.is_copy);
            let offsets = Vec::from_iter(queued.map(|entry| entry.message.offset));
            self.cursors.check_invariants(key, &offsets);
        }
        let sizes = self.queue.iter().map(|entry| entry.message.size_bytes());
        assert_eq!(sizes.sum::<usize>(), self.queue_bytes, "[bridge memory]");
        self.check_state(State::Sent, self.window.numbers(), "[bridge window]");
        let letters = self.letters.iter().map(|(number, _)| *number);
        self.check_state(State::Refused, letters, "[bridge letters]");
    }

    /// Asserts that `numbers` are exactly the queued messages in `state`.
    fn check_state(&self, state: State, numbers: impl Iterator<Item = u64>, name: &str) {
        let mut listed = Vec::from_iter(numbers);
        listed.sort_unstable();
        let entries = (self.first_number..).zip(&self.queue);
        let in_state = entries.filter(|(_, entry)| entry.state == state);
        assert_eq!(
            Vec::from_iter(in_state.map(|(number, _)| number)),
            listed,
            "{name}"
        );
    }
}
