package main

import (
	"math"
	"slices"

	"github.com/anishathalye/porcupine"
)

// queue is the state of a FIFO queue.
type queue struct {
	ready []message
	// removed contains the messages that can return. A basic.get does not wait until the removal is in the log. If
	// another node takes over before that, it delivers the last removed messages again, with the redelivered flag.
	removed []message
}

// message is a message that the queue has accepted.
type message struct {
	value string
	// gotAt is the time at which a client received the message, or 0 if no client did.
	gotAt int64
}

var fifo = porcupine.NondeterministicModel{
	Init: func() []any { return []any{queue{}} },
	Step: func(state, input, _ any) []any { return state.(queue).next(input.(operation)) },
	Equal: func(a, b any) bool {
		return slices.Equal(a.(queue).ready, b.(queue).ready) && slices.Equal(a.(queue).removed, b.(queue).removed)
	},
}

// next returns the possible states after an operation. Another node may have taken over before it.
func (q queue) next(op operation) []any {
	var states []any
	for kept := range len(q.removed) + 1 {
		before := queue{slices.Concat(q.removed[kept:], q.ready), q.removed[:kept]}
		if after, isPossible := before.apply(op); isPossible {
			states = append(states, after)
		}
	}
	return states
}

// apply returns the state after an operation, and whether a queue in this state can give its answer.
func (q queue) apply(op operation) (queue, bool) {
	switch {
	case op.Kind == "publish":
		return q.publish(op), true
	case op.Outcome == "unknown":
		return q.removeFirst(math.MaxInt64), true
	case op.Outcome == "empty":
		return q, len(q.ready) == 0
	case len(q.ready) == 0:
		return q, false
	}
	first := q.ready[0]
	return q.removeFirst(op.Return), first.value == op.Value && (first.gotAt == 0 || op.Redelivered)
}

func (q queue) publish(op operation) queue {
	// The log contains a removal before each later publish, so a confirm shows that both are durable.
	isDurable := func(m message) bool { return op.Outcome == "confirmed" && m.gotAt < op.Call }
	removed := slices.DeleteFunc(slices.Clone(q.removed), isDurable)
	return queue{slices.Concat(q.ready, []message{{value: op.Value}}), removed}
}

// removeFirst removes the first ready message, if there is one.
func (q queue) removeFirst(gotAt int64) queue {
	if len(q.ready) == 0 {
		return q
	}
	first := message{q.ready[0].value, gotAt}
	return queue{q.ready[1:], slices.Concat(q.removed, []message{first})}
}
