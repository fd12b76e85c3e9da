//! The HTTP front end of the Sluice broker.
