//! What a connection waits for, and the outputs that wait meanwhile.
//!
//! The owner of a [`Connection`] takes its outputs from [`WaitState::poll_output`]. It has two ways
//! to put off one that it cannot perform now:
//!
//! * It *holds* the output, and begins a [`Wait`]. No further frame is taken until that has ended.
//! * While the disk stalls, it *postpones* a publish. The connection is then still read, so that
//!   its QoS 0 messages, acknowledgements and pings continue.
//!
//! A connection whose successor cannot wait any longer *gives way*: it closes as its remaining
//! packets say, and only its publishes continue [MQTT-3.1.4-3].
//!
//! Invariants:
//! 1. A held output precedes all others.
//! 2. Only QoS 0 overtakes a postponed publish, and only on another MQTT topic.
//! 3. A connection for which nothing waits has no allocation here.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use mqtt_wire::message::{Message, Qos};
use mqtt_wire::packet::Subscribe;
use mqtt_wire::view::MessageView;

use super::{Closing, Connection, Output};
use crate::inbound::PublishToken;
use crate::limits::RECEIVED_IDS_MAX;

/// The first byte of a DISCONNECT, which has to follow postponed publishes and subscriptions.
const DISCONNECT: u8 = 0xe0;

/// Why a connection takes no frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The held publish needs memory.
    Memory,
    /// It needs a place in the index of retained messages.
    Admission,
    /// Its Kafka topic is being created.
    Topic,
    /// The size limit of that topic is being raised.
    SizeLimit,
    /// The mapping rules are changing.
    Rules,
    /// An earlier publish with QoS 2 is not appended yet.
    EarlierQos2,
    /// The subscriptions of its session are being resumed, and its CONNACK waits too.
    Session,
    /// Subscriptions are being changed, or resuming them takes too long for the CONNACK.
    Subscriptions,
    /// The disk stalls, and there is no memory to postpone more.
    Disk,
}

/// What a [`Wait`] has obtained for the held publish.
#[derive(Debug)]
pub enum Obtained<M, A> {
    /// The publish is simply tried again.
    Nothing,
    /// Its memory.
    Memory(M),
    /// Whether it may be retained.
    Admission(A),
    /// Raising the size limit of its topic has been tried.
    RaisedLimit,
    /// Its topic cannot be created, so it goes to the catch-all topic.
    Fallback,
}

/// The waits of one connection. `M` is a reservation of memory, and `A` the answer to a retained
/// publish.
#[derive(Debug)]
pub struct WaitState<M, A> {
    wait: Option<Wait>,
    takeover: Takeover,
    closing: Option<Closing>,
    /// The current publish precedes all postponed ones.
    is_retrying: bool,
    queue: Option<Box<Queue<M, A>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Takeover {
    None,
    SuccessorWaits,
    /// The connection is closed, and its held and postponed publishes continue.
    GaveWay,
}

#[derive(Debug)]
struct Queue<M, A> {
    held: Option<Output>,
    /// This and the next three fields belong to the current publish. See [`Obtained`].
    memory: Option<M>,
    admission: Option<A>,
    has_raised_limit: bool,
    falls_back: bool,
    postponed: VecDeque<Postponed<M>>,
}

#[derive(Debug)]
struct Postponed<M> {
    token: Option<PublishToken>,
    exactly_once_id: Option<u16>,
    message: Message,
    /// Covers this entry.
    _entry_memory: Option<M>,
    /// Without that, a large packet keeps the memory with which it was read.
    packet_memory: Option<M>,
}

impl<M, A> Default for WaitState<M, A> {
    fn default() -> Self {
        Self {
            wait: None,
            takeover: Takeover::None,
            closing: None,
            is_retrying: false,
            queue: None,
        }
    }
}

impl<M, A> Queue<M, A> {
    fn new() -> Box<Self> {
        Box::new(Self {
            held: None,
            memory: None,
            admission: None,
            has_raised_limit: false,
            falls_back: false,
            postponed: VecDeque::new(),
        })
    }

    fn forget_obtained(&mut self) {
        self.memory = None;
        self.admission = None;
        self.has_raised_limit = false;
        self.falls_back = false;
    }
}

impl<M, A> WaitState<M, A> {
    fn queue(&mut self) -> &mut Queue<M, A> {
        self.queue.get_or_insert_with(Queue::new)
    }

    fn held(&self) -> Option<&Output> {
        self.queue.as_ref()?.held.as_ref()
    }

    fn postponed_count(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.postponed.len())
    }

    /// The outputs that are held or postponed.
    #[must_use]
    pub fn output_count(&self) -> usize {
        usize::from(self.held().is_some()) + self.postponed_count()
    }

    /// The size of the held publish, unless it has its memory.
    #[must_use]
    pub fn unreserved_bytes(&self) -> usize {
        let queue = self.queue.as_ref().filter(|queue| queue.memory.is_none());
        match queue.and_then(|queue| queue.held.as_ref()) {
            Some(Output::Publish { message, .. }) => message.content_bytes(),
            Some(_) | None => 0,
        }
    }

    /// What the connection waits for.
    #[must_use]
    pub fn wait(&self) -> Option<Wait> {
        self.wait
    }

    /// Whether nothing may be sent yet. A client that has its CONNACK expects every later message.
    #[must_use]
    pub fn delays_connack(&self) -> bool {
        self.wait == Some(Wait::Session) && !self.is_closed()
    }

    /// Stops outputs and frames until [`WaitState::handle_wait_ended`].
    pub fn begin_wait(&mut self, wait: Wait) {
        self.wait = Some(wait);
    }

    /// Keeps an output that is to be tried again when the wait has ended.
    pub fn hold(&mut self, output: Output) {
        let earlier = self.queue().held.replace(output);
        debug_assert!(earlier.is_none(), "a held output precedes all others");
    }

    /// The connection continues.
    pub fn handle_wait_ended(&mut self, obtained: Obtained<M, A>) {
        self.wait = None;
        if self.is_closed() && !self.has_given_way() {
            return;
        }
        match obtained {
            Obtained::Nothing => {}
            Obtained::Memory(memory) => self.keep_memory(memory),
            Obtained::Admission(admission) => self.queue().admission = Some(admission),
            Obtained::RaisedLimit => self.queue().has_raised_limit = true,
            Obtained::Fallback => self.queue().falls_back = true,
        }
    }

    /// The current publish has its memory, and may still have to wait for something else.
    pub fn keep_memory(&mut self, memory: M) {
        self.queue().memory = Some(memory);
    }

    /// The memory that the current publish has already.
    pub fn take_memory(&mut self) -> Option<M> {
        self.queue.as_mut()?.memory.take()
    }

    /// Whether the current publish may be retained, if that is known.
    pub fn take_admission(&mut self) -> Option<A> {
        self.queue.as_mut()?.admission.take()
    }

    /// Whether [`Obtained::RaisedLimit`] has occurred since the last call.
    pub fn take_raised_limit(&mut self) -> bool {
        let queue = self.queue.as_mut();
        queue.is_some_and(|queue| std::mem::take(&mut queue.has_raised_limit))
    }

    /// Whether [`Obtained::Fallback`] has occurred since the last call.
    pub fn take_fallback(&mut self) -> bool {
        let queue = self.queue.as_mut();
        queue.is_some_and(|queue| std::mem::take(&mut queue.falls_back))
    }

    /// The next output to perform: the held one, then the postponed ones unless the disk stalls,
    /// and then those of the connection.
    pub fn poll_output(&mut self, connection: &mut Connection, is_stalled: bool) -> Option<Output> {
        if self.wait.is_some() {
            return None;
        }
        if let Some(held) = self.queue.as_mut().and_then(|queue| queue.held.take()) {
            return Some(held);
        }
        self.is_retrying = self.postponed_count() > 0
            && !is_stalled
            && (connection.is_open() || self.has_given_way());
        if !self.is_retrying {
            return connection.poll_output();
        }
        let queue = self.queue();
        let publish = queue.postponed.pop_front()?;
        queue.forget_obtained();
        queue.memory = publish.packet_memory;
        Some(Output::Publish {
            token: publish.token,
            exactly_once_id: publish.exactly_once_id,
            message: publish.message,
        })
    }

    /// All outputs are performed. Returns whether the next frame may be examined. If so, this frees
    /// what the last publish has not used, because it was refused or a duplicate.
    pub fn prepare_for_frame(&mut self) -> bool {
        if self.wait.is_some() || self.is_closed() {
            return false;
        }
        if self.output_count() == 0 {
            self.queue = None;
        } else {
            self.queue().forget_obtained();
        }
        true
    }

    /// Whether the connection may be given a frame that begins with this byte. `has_open_requests`
    /// if a SUBSCRIBE or an UNSUBSCRIBE has no response yet.
    #[must_use]
    pub fn can_take(
        &self,
        connection: &Connection,
        first_byte: u8,
        is_stalled: bool,
        has_open_requests: impl FnOnce() -> bool,
    ) -> bool {
        if first_byte & 0xf0 == DISCONNECT && (self.postponed_count() > 0 || has_open_requests()) {
            return false;
        }
        connection.can_take(first_byte)
            || (is_stalled && connection.can_take_while_stalled(first_byte))
    }

    /// The packet in `frame`, if it is a SUBSCRIBE that may pass the held publish and the `earlier`
    /// frames.
    #[must_use]
    pub fn overtaking_subscribe(
        &self,
        connection: &Connection,
        earlier: &[u8],
        frame: &[u8],
    ) -> Option<Subscribe> {
        let held_topic = match self.held() {
            Some(Output::Publish { message, .. }) => Some(&*message.topic),
            None if self.wait.is_none() => None,
            Some(_) | None => return None,
        };
        connection.overtaking_subscribe(held_topic, earlier, frame)
    }

    /// Whether a publish in a stall has to wait for earlier ones. `awaits_intent` if an earlier
    /// publish with QoS 2 is not appended yet.
    #[must_use]
    pub fn must_postpone(
        &self,
        connection: &Connection,
        message: &MessageView<'_>,
        awaits_intent: bool,
    ) -> bool {
        if message.qos == Qos::AtMostOnce {
            let mut postponed = self.queue.iter().flat_map(|queue| &queue.postponed);
            return postponed.any(|earlier| *earlier.message.topic == *message.topic);
        }
        // One client must not take all memory for appends.
        self.postponed_count() > 0
            || awaits_intent
            || connection.waiting_publishes() > RECEIVED_IDS_MAX
    }

    /// The memory with which a message is postponed.
    #[must_use]
    pub fn postponed_bytes(message: &Message) -> usize {
        size_of::<Postponed<M>>() + message.content_bytes()
    }

    /// Keeps the current publish until the stall ends. Without memory for that, the owner has to
    /// begin [`Wait::Disk`].
    pub fn postpone(
        &mut self,
        (token, exactly_once_id): (Option<PublishToken>, Option<u16>),
        message: Message,
        entry_memory: Option<M>,
    ) {
        let publish = Postponed {
            token,
            exactly_once_id,
            message,
            packet_memory: self.take_memory().filter(|_| entry_memory.is_none()),
            _entry_memory: entry_memory,
        };
        if self.is_retrying {
            self.queue().postponed.push_front(publish);
        } else {
            self.queue().postponed.push_back(publish);
        }
    }

    /// The server ends the connection, and the client repeats what has no response.
    pub fn discard(&mut self) {
        self.wait = None;
        self.queue = None;
    }

    /// The owner has performed [`Output::Close`].
    pub fn handle_closed(&mut self, closing: Closing) {
        self.closing = Some(closing);
    }

    /// How the connection was closed.
    #[must_use]
    pub fn closing(&self) -> Option<Closing> {
        self.closing
    }

    /// Whether nothing more is read.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.closing.is_some()
    }

    /// A newer connection asks for the client identifier. False if that changes nothing.
    pub fn handle_takeover(&mut self) -> bool {
        let is_new = !self.is_closed() && !self.is_taken_over();
        if is_new {
            self.takeover = Takeover::SuccessorWaits;
        }
        is_new
    }

    /// Whether the connection has a successor.
    #[must_use]
    pub fn is_taken_over(&self) -> bool {
        self.takeover != Takeover::None
    }

    /// Whether it is closed, and its remaining publishes are still stored.
    #[must_use]
    pub fn has_given_way(&self) -> bool {
        self.takeover == Takeover::GaveWay
    }

    /// Whether the successor would only wait for the end of a stall.
    #[must_use]
    pub fn must_give_way(&self, connection: &Connection, is_stalled: bool) -> bool {
        self.is_taken_over() && is_stalled && self.wait.is_none() && !connection.is_opening()
    }

    /// The session ends, and with it the outputs that need it. The owner then takes the remaining
    /// frames without waiting, and passes their publishes to [`WaitState::keep_leftover`].
    pub fn give_way(&mut self, is_persistent: bool) {
        self.takeover = Takeover::GaveWay;
        self.is_retrying = true;
        if let Some(queue) = &mut self.queue {
            let needs_session = |output: &mut Output| !output.outlives_session(is_persistent);
            queue.held.take_if(needs_session);
            let postponed = &mut queue.postponed;
            postponed.retain(|publish| publish.exactly_once_id.is_none());
        }
    }

    /// Keeps a publish of a connection that gives way, after all others.
    pub fn keep_leftover(&mut self, token: Option<PublishToken>, message: Message, memory: M) {
        self.queue().postponed.push_back(Postponed {
            token,
            exactly_once_id: None,
            message,
            _entry_memory: Some(memory),
            packet_memory: None,
        });
    }

    /// The time for its remaining publishes is over. Returns how many are lost.
    pub fn abandon_leftovers(&mut self) -> usize {
        let count = self.output_count();
        self.takeover = Takeover::SuccessorWaits;
        self.discard();
        count
    }
}

impl Output {
    /// Whether this is a publish that can be stored after its session has ended. QoS 2 needs its
    /// persistent session to be stored exactly once, so the client repeats it.
    #[must_use]
    pub fn outlives_session(&self, is_persistent: bool) -> bool {
        matches!(self, Self::Publish { exactly_once_id, .. }
            if exactly_once_id.is_none() || !is_persistent)
    }
}
