//! An order and its result, as a command finds them in a site's topic.
//!
//! Invariant         once the command has chosen its order, it sees only that order's result.

use crate::order::{Order, OrderResult};

/// One slot of a site.
#[derive(Clone, Debug, Default)]
pub(super) struct Exchange {
    pub(super) order: Option<Order>,
    pub(super) result: Option<OrderResult>,
    state: State,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// The order is the last one in the topic, if the signer has made it.
    #[default]
    Following,
    /// The command has written the order, and has not read it back.
    Sent,
    /// The order is the command's, and the newest.
    Newest,
    /// Another record follows it, but the site may have fetched it before that came.
    Overtaken,
    /// The site has taken another order instead, or will do so.
    Replaced,
}

impl Exchange {
    pub(super) const fn sent(order: Order) -> Self {
        Self {
            order: Some(order),
            result: None,
            state: State::Sent,
        }
    }

    /// Makes the last order the command's own.
    pub(super) const fn adopt(&mut self) {
        self.state = State::Newest;
    }

    /// `order` is `None` if the signer has not made the record.
    pub(super) fn handle_order(&mut self, order: Option<Order>) {
        let known = self.order.as_ref().map_or(0, |order| order.serial);
        let serial = order.as_ref().map(|order| order.serial);
        match self.state {
            State::Sent if order == self.order => self.state = State::Newest,
            // Of two orders with one serial, the site takes the first.
            State::Sent if serial >= Some(known) => self.state = State::Replaced,
            // The site ignores a replayed order too.
            _ if serial.is_some_and(|serial| serial <= known) => {}
            State::Following => {
                self.order = order;
                self.result = None;
            }
            State::Newest => self.state = State::Overtaken,
            State::Sent | State::Overtaken | State::Replaced => {}
        }
    }

    /// The first final result stays: another node of the site may still report a failed attempt.
    pub(super) fn handle_result(&mut self, result: OrderResult) {
        let Some(order) = &self.order else {
            return;
        };
        let is_final = self.result.as_ref().is_some_and(|known| !known.retrying);
        if is_final || matches!(self.state, State::Sent | State::Replaced) {
            return;
        }
        if result.serial == order.serial {
            self.result = Some(result);
        } else if self.state == State::Overtaken && result.serial > order.serial {
            self.state = State::Replaced;
            self.result = None;
        }
    }

    /// Whether a result may still come.
    pub(super) fn is_open(&self) -> bool {
        self.result.is_none() && self.state != State::Replaced
    }

    pub(super) const fn is_replaced(&self) -> bool {
        self.result.is_none() && matches!(self.state, State::Overtaken | State::Replaced)
    }
}
