//! The simulators that run the log engine or a cluster. They are one program, so that the generic
//! code of the engine is compiled once.

mod cluster;
mod commits;
mod failure;
mod histories;
mod packing;
mod planners;
mod segments;
mod storage_crash;
mod storage_damage;
mod unused_ring_files;
