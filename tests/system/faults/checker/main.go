// Command checker reads histories of queues and checks with Porcupine whether they are linearizable.
//
// Each line of the standard input is an operation in JSON. If a FIFO queue cannot give the answers, the program prints the
// operations of the queue and exits with 1.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"math"
	"os"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// searchLimit ends a search that has found no order of the operations. Nearly all searches take milliseconds.
const searchLimit = 10 * time.Second

// operation is a request of a client, and its answer.
type operation struct {
	Queue  string
	Client int
	// Kind is "publish" or "get".
	Kind string `json:"operation"`
	// Value is the body of the message. Each publish has another one.
	Value       string
	Redelivered bool
	// Call and Return are in nanoseconds. The return of an operation without an answer is ignored.
	Call, Return int64
	// Outcome is "confirmed", "message", "empty", or "unknown" for an operation without an answer.
	Outcome string
}

func main() {
	queues, err := read(os.Stdin)
	if err != nil {
		log.Fatalf("cannot read the history: %v", err)
	}
	status := 0
	for _, name := range slices.Sorted(maps.Keys(queues)) {
		if !isLinearizable(queues[name]) {
			report(name, queues[name])
			status = 1
		}
	}
	os.Exit(status)
}

// read returns the operations of each queue.
func read(input io.Reader) (map[string][]operation, error) {
	queues := map[string][]operation{}
	for decoder := json.NewDecoder(input); ; {
		var op operation
		if err := decoder.Decode(&op); errors.Is(err, io.EOF) {
			return queues, nil
		} else if err != nil {
			return nil, err
		}
		if op.Outcome == "unknown" {
			// The operation can take effect at any time after its call.
			op.Return = math.MaxInt64
		}
		queues[op.Queue] = append(queues[op.Queue], op)
	}
}

// isLinearizable returns whether a FIFO queue can give the answers of the operations.
func isLinearizable(operations []operation) bool {
	deliveries := lastDeliveries(operations)
	var history []porcupine.Operation
	for _, op := range operations {
		_, isDelivered := deliveries[op.Value]
		if op.Kind == "publish" && op.Outcome == "unknown" && !isDelivered {
			// Nothing shows that the publish had an effect.
			continue
		}
		history = append(history, porcupine.Operation{ClientId: op.Client, Input: op, Call: op.Call, Return: op.Return})
	}
	if porcupine.CheckOperations(inOrderOf(deliveries), history) {
		return true
	}
	// A message can be delivered out of order if another node takes over and requests without an answer remove messages.
	return porcupine.CheckOperationsTimeout(fifo.ToModel(), history, searchLimit) == porcupine.Ok
}

// lastDeliveries returns the last basic.get that returned each message.
func lastDeliveries(operations []operation) map[string]operation {
	deliveries := map[string]operation{}
	for _, op := range operations {
		if op.Outcome == "message" && op.Call > deliveries[op.Value].Call {
			deliveries[op.Value] = op
		}
	}
	return deliveries
}

// inOrderOf returns a model of a queue that accepts messages only in the order of their deliveries. Without this order,
// the search tries all orders of concurrent publishes.
func inOrderOf(deliveries map[string]operation) porcupine.Model {
	model := fifo
	model.Step = func(state, input, output any) []any {
		op := input.(operation)
		delivery, isDelivered := deliveries[op.Value]
		isLater := func(m message) bool { return deliveries[m.value].Call > delivery.Return }
		if op.Kind == "publish" && isDelivered && slices.ContainsFunc(state.(queue).ready, isLater) {
			return nil
		}
		return fifo.Step(state, input, output)
	}
	return model.ToModel()
}

// report prints the operations of a queue in the order of their calls.
func report(name string, operations []operation) {
	fmt.Printf("queue %s is not linearizable:\n", name)
	slices.SortFunc(operations, func(a, b operation) int { return int(a.Call - b.Call) })
	for _, op := range operations {
		fmt.Printf("  %v: client %d %s\n", time.Duration(op.Call), op.Client, op.describe())
	}
}

func (op operation) describe() string {
	end := fmt.Sprintf("at %v", time.Duration(op.Return))
	switch op.Outcome {
	case "confirmed":
		return fmt.Sprintf("publishes %s, confirmed %s", op.Value, end)
	case "message":
		return fmt.Sprintf("gets %s %s, redelivered: %t", op.Value, end, op.Redelivered)
	case "empty":
		return "gets no message from the empty queue " + end
	}
	if op.Kind == "publish" {
		return fmt.Sprintf("publishes %s, without a confirm", op.Value)
	}
	return "gets, without an answer"
}
