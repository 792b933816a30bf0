//! Whom to disconnect when something runs out: the largest member of the largest group.
//!
//! A group is a user, or a source address for clients that haven't logged in. Whoever causes a
//! shortage is therefore the one who pays for it, however many connections they spread it over.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::Hash;

/// A connection that could be evicted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate<G, T> {
    /// Its user or source address.
    pub group: G,
    /// What evicting it would free: bytes, or 1 if connections are simply counted.
    pub weight: u64,
    /// The caller's handle for the connection.
    pub item: T,
}

/// Selects candidates whose weights add up to at least `excess`, or all of them if that is
/// impossible, in the order of eviction. On a tie, the earlier candidate goes first.
pub fn select_victims<G: Hash + Eq, T>(
    candidates: impl IntoIterator<Item = Candidate<G, T>>,
    excess: u64,
) -> Vec<Candidate<G, T>> {
    let mut candidates: Vec<_> = candidates.into_iter().collect();
    candidates.retain(|candidate| candidate.weight > 0);
    candidates.sort_by_key(|candidate| Reverse(candidate.weight));

    // Rank each candidate by what its group still holds when the candidate's turn comes.
    let mut totals: HashMap<&G, u64> = HashMap::new();
    let mut ranks = vec![0; candidates.len()];
    for (rank, candidate) in ranks.iter_mut().zip(&candidates).rev() {
        let total = totals.entry(&candidate.group).or_default();
        *total += candidate.weight;
        *rank = *total;
    }
    let mut ranked: Vec<_> = ranks.into_iter().zip(candidates).collect();
    ranked.sort_by_key(|(rank, _)| Reverse(*rank));

    let mut victims = Vec::new();
    let mut freed = 0;
    for (_, candidate) in ranked {
        if freed >= excess {
            break;
        }
        freed += candidate.weight;
        victims.push(candidate);
    }
    victims
}
