//! Runs the tiered storage of the Sluice broker.
