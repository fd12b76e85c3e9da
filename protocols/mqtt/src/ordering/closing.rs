//! The end of a connection that holds a client identifier.
//!
//! Invariants:
//! 1. The client's next connection finds all QoS 2 outcomes, the session and the will in place.
//! 2. A will follows all messages of its connection.
//! 3. A connection that ends with the broker leaves its will stored.

/// A connection that reads nothing more.
pub trait Closed {
    /// Waits until its QoS 2 publishes and releases have ended.
    async fn exact_steps_ended(&self);
    /// Gives its intents to the store, ahead of all its later changes.
    fn return_intents(&self);
    /// Stores its session with the time of the end, or deletes it.
    async fn save_session(&mut self);
    /// Whether its will is to be published; `None` if it has none.
    fn take_will(&self) -> Option<bool>;
    /// Waits until its will can no longer overtake its other messages.
    async fn appends_ended(&self);
    /// Whether the broker is stopping.
    fn is_stopping(&self) -> bool;
    /// Starts the delay of its will, or else discards the will.
    async fn end_will(&self, is_due: bool);
    /// Gives the identifier to the next connection.
    fn release(self);
}

/// Gives back all that the connection holds.
pub async fn finish(mut connection: impl Closed) {
    connection.exact_steps_ended().await;
    connection.return_intents();
    connection.save_session().await;
    if let Some(is_due) = connection.take_will() {
        if is_due && !planted!(WillOvertakesMessages) {
            connection.appends_ended().await;
        }
        if !(is_due && connection.is_stopping()) {
            connection.end_will(is_due).await;
        }
    }
    connection.release();
}
