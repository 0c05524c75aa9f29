//! A persistent radix tree, which finds the keys that are prefixes of a text in one walk.
//!
//! The maps of `imbl` could do that only with range queries, which allocate. Clones share their nodes, and a change
//! copies one path. No operation recurses, because keys of 32 KiB could make the tree deep enough to overflow the
//! stack.

use std::sync::Arc;
use std::{fmt, iter, mem};

use smallvec::SmallVec;

/// A map from bytes to values, or one node of it.
///
/// Invariant: only the root has an empty label, and every other node has a value or at least two children. So equal
/// maps have equal shapes.
#[derive(Clone)]
pub(super) struct PrefixTree<V> {
    /// The bytes between the parent's key and this node's.
    label: Box<[u8]>,
    value: Option<V>,
    /// Sorted by the first byte of their labels.
    children: Vec<(u8, Arc<Self>)>,
}

impl<V> PrefixTree<V> {
    fn with_label(label: &[u8]) -> Self {
        Self { label: label.into(), value: None, children: Vec::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.value.is_none() && self.children.is_empty()
    }

    pub fn get(&self, key: &[u8]) -> Option<&V> {
        self.prefixes_of(key).find(|(length, _)| *length == key.len()).map(|(_, value)| value)
    }

    /// The entries whose keys are prefixes of `text`, the shortest first, each with the length of its key.
    pub fn prefixes_of<'a>(&'a self, text: &[u8]) -> impl Iterator<Item = (usize, &'a V)> {
        let path = iter::successors(Some((0, self)), move |(length, node)| {
            let child = &*node.children[node.child_along(&text[*length..])?].1;
            Some((length + child.label.len(), child))
        });
        path.filter_map(|(length, node)| Some((length, node.value.as_ref()?)))
    }

    /// Returns the values, ordered by key.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.nodes().filter_map(|node| node.value.as_ref())
    }

    /// Returns all nodes in pre-order.
    fn nodes(&self) -> impl Iterator<Item = &Self> {
        let mut path = SmallVec::<_, 32>::new();
        path.push(self.children.iter());
        let descendants = iter::from_fn(move || {
            loop {
                if let Some((_, child)) = path.last_mut()?.next() {
                    path.push(child.children.iter());
                    return Some(&**child);
                }
                path.pop();
            }
        });
        iter::once(self).chain(descendants)
    }

    fn position(&self, byte: u8) -> Result<usize, usize> {
        self.children.binary_search_by_key(&byte, |(first, _)| *first)
    }

    /// The position of the child whose label is a prefix of `text`.
    fn child_along(&self, text: &[u8]) -> Option<usize> {
        self.position(*text.first()?).ok().filter(|at| text.starts_with(&self.children[*at].1.label))
    }
}

impl<V: Clone> PrefixTree<V> {
    /// Returns the slot for a key's value, creating nodes as needed. The caller must leave a value in it.
    pub fn entry(&mut self, mut key: &[u8]) -> &mut Option<V> {
        let mut node = self;
        while let Some(&first) = key.first() {
            let at = node.position(first).unwrap_or_else(|at| {
                node.children.reserve_exact(1);
                node.children.insert(at, (first, Arc::new(Self::with_label(key))));
                at
            });
            node = Arc::make_mut(&mut node.children[at].1);
            let shared = iter::zip(&node.label, key).take_while(|(ours, theirs)| ours == theirs).count();
            if shared < node.label.len() {
                node.split(shared);
            }
            key = &key[shared..];
        }
        &mut node.value
    }

    /// Passes a key's value, if there is one, to `keep`, and removes it if `keep` returns false.
    pub fn retain_at(&mut self, mut key: &[u8], keep: impl FnOnce(&mut V) -> bool) {
        if key.is_empty() {
            self.value.take_if(|value| !keep(value));
            return;
        }
        let mut parent = self;
        while let Some(at) = parent.child_along(key) {
            key = &key[parent.children[at].1.label.len()..];
            if !key.is_empty() {
                parent = Arc::make_mut(&mut parent.children[at].1);
                continue;
            }
            let node = Arc::make_mut(&mut parent.children[at].1);
            node.value.take_if(|value| !keep(value));
            node.absorb_only_child();
            if node.is_empty() {
                parent.children.remove(at);
                parent.absorb_only_child();
            }
            return;
        }
    }

    /// Keeps the first `length` bytes of the label, and moves everything else into a new child.
    fn split(&mut self, length: usize) {
        assert!((1..self.label.len()).contains(&length), "only the root has an empty label");
        let (head, tail) = self.label.split_at(length);
        let head = Self::with_label(head);
        let first = tail[0];
        let tail = tail.into();
        let mut child = mem::replace(self, head);
        child.label = tail;
        self.children = vec![(first, Arc::new(child))];
    }

    /// Restores the invariant after a removal.
    fn absorb_only_child(&mut self) {
        if !self.label.is_empty()
            && self.value.is_none()
            && let [(_, child)] = self.children.as_slice()
        {
            let mut child = Self::clone(child);
            child.label = [&*self.label, &*child.label].concat().into();
            *self = child;
        }
    }
}

impl<V> Default for PrefixTree<V> {
    fn default() -> Self {
        Self::with_label(&[])
    }
}

impl<V: PartialEq> PartialEq for PrefixTree<V> {
    fn eq(&self, other: &Self) -> bool {
        fn shape<V>(node: &PrefixTree<V>) -> (&[u8], &Option<V>, usize) {
            (&node.label, &node.value, node.children.len())
        }
        self.nodes().map(shape).eq(other.nodes().map(shape))
    }
}

impl<V: Eq> Eq for PrefixTree<V> {}

impl<V: fmt::Debug> fmt::Debug for PrefixTree<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.values()).finish()
    }
}

impl<V> Drop for PrefixTree<V> {
    fn drop(&mut self) {
        let mut pending = mem::take(&mut self.children);
        while let Some((_, child)) = pending.pop() {
            if let Some(mut child) = Arc::into_inner(child) {
                pending.append(&mut child.children);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deeply_nested_keys_need_no_stack() {
        let nested = || {
            let key = [b'a'; 2_000];
            let mut tree = PrefixTree::default();
            for length in (1..=key.len()).rev() {
                *tree.entry(&key[..length]) = Some(length);
            }
            let mut other = tree.clone();
            other.retain_at(&key, |_| false);
            assert!(tree != other);
            assert_eq!((tree.prefixes_of(&key).count(), other.values().count()), (2_000, 1_999));
        };
        let thread = std::thread::Builder::new().stack_size(64 * 1024).spawn(nested);
        thread.expect("a thread").join().expect("no panic");
    }
}
