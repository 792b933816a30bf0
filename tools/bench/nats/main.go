// Command nats-load runs a load of `bench` on NATS JetStream, with the official client.
//
// It publishes to one stream with file storage and consumes from it. It prints the outcome as JSON.
// A lost, duplicate or disordered message is an error.
package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"flag"
	"log"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	// name is the name of the stream, its subject and its consumer.
	name = "bench"
	// timeout limits each wait for the server.
	timeout = 60 * time.Second
)

var (
	address  = flag.String("address", "127.0.0.1:4222", "address of a server; the name of each server must be its port")
	replicas = flag.Int("replicas", 1, "replicas of the stream")
	size     = flag.Int("size", 16, "length of a body in bytes, at least 16")
	window   = flag.Int("window", 1, "limit of unconfirmed messages")
	ack      = flag.Uint64("ack", 1, "deliveries for each acknowledgement")
	prefetch = flag.Int("prefetch", 400, "limit of unacknowledged messages")
	rate     = flag.Int("rate", 0, "messages per second; 0 is the maximum rate")
	warmUp   = flag.Duration("warm-up", time.Second, "time before the measurement")
	duration = flag.Duration("duration", 3*time.Second, "time of the measurement")

	started = time.Now()
	// begun is when publishing starts. Like all times here, it counts from started.
	begun atomic.Int64
)

// tally counts confirms or deliveries. At a fixed rate, it keeps the latencies of all messages that are due after the warm-up.
type tally struct {
	total     atomic.Uint64
	lock      sync.Mutex
	latencies []time.Duration
}

func (t *tally) add(due time.Duration) {
	if *rate > 0 && due >= time.Duration(begun.Load())+*warmUp {
		t.lock.Lock()
		t.latencies = append(t.latencies, time.Since(started)-due)
		t.lock.Unlock()
	}
	t.total.Add(1)
}

// quantiles returns the latencies in milliseconds, or nil without any.
func (t *tally) quantiles() map[string]float64 {
	if len(t.latencies) == 0 {
		return nil
	}
	slices.Sort(t.latencies)
	at := func(share float64) float64 {
		return float64(t.latencies[int(share*float64(len(t.latencies)-1))]) / 1e6
	}
	return map[string]float64{"p50": at(0.5), "p99": at(0.99), "p999": at(0.999)}
}

func check(action string, err error) {
	if err != nil {
		log.Fatalf("%s: %v", action, err)
	}
}

func connect(address string) jetstream.JetStream {
	connection, err := nats.Connect(address, nats.NoReconnect())
	check("connect", err)
	client, err := jetstream.New(connection, jetstream.WithPublishAsyncTimeout(timeout))
	check("open JetStream", err)
	return client
}

// createStream returns the address of the stream's leader. The clients of the other brokers also connect to the leader.
func createStream(client jetstream.JetStream) string {
	// Like a queue, a stream with this policy deletes acknowledged messages. Unlike a work queue, it allows one
	// acknowledgement for many messages.
	config := jetstream.StreamConfig{
		Name: name, Storage: jetstream.FileStorage, Retention: jetstream.InterestPolicy, Replicas: *replicas,
	}
	for {
		attempt, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		stream, err := client.CreateStream(attempt, config)
		cancel()
		if err == nil && *replicas == 1 {
			return *address
		}
		if err == nil && stream.CachedInfo().Cluster.Leader != "" {
			return "127.0.0.1:" + stream.CachedInfo().Cluster.Leader
		}
		// A new cluster first has to elect its leaders.
		if time.Since(started) > timeout {
			log.Fatalf("the stream has no leader after %v: %v", timeout, err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func consume(client jetstream.JetStream, delivered *tally) jetstream.ConsumeContext {
	config := jetstream.ConsumerConfig{Durable: name, AckPolicy: jetstream.AckAllPolicy, MaxAckPending: *prefetch}
	consumer, err := client.CreateConsumer(context.Background(), name, config)
	check("create the consumer", err)
	receive := func(message jetstream.Msg) {
		number := binary.BigEndian.Uint64(message.Data())
		if previous := delivered.total.Load(); number != previous+1 {
			log.Fatalf("message %d came after %d", number, previous)
		}
		delivered.add(time.Duration(binary.BigEndian.Uint64(message.Data()[8:])))
		if number%*ack == 0 {
			check("acknowledge", message.Ack())
		}
	}
	running, err := consumer.Consume(receive, jetstream.PullMaxMessages(*prefetch))
	check("consume", err)
	return running
}

// publish returns when the load is over and all messages are confirmed.
func publish(client jetstream.JetStream, confirmed *tally) {
	type unconfirmed struct {
		future jetstream.PubAckFuture
		due    time.Duration
	}
	slots := make(chan struct{}, *window)
	pending := make(chan unconfirmed, *window)
	go func() {
		defer close(pending)
		first := time.Duration(begun.Load())
		for number := uint64(1); ; number++ {
			// At a fixed rate, latency counts from the schedule, even if a full window delays the message.
			due := time.Since(started)
			if *rate > 0 {
				due = first + time.Duration(number-1)*time.Second/time.Duration(*rate)
				sleepUntil(due)
			}
			if due >= first+*warmUp+*duration {
				return
			}
			slots <- struct{}{}
			body := make([]byte, *size)
			binary.BigEndian.PutUint64(body, number)
			binary.BigEndian.PutUint64(body[8:], uint64(due))
			future, err := client.PublishAsync(name, body)
			check("publish", err)
			pending <- unconfirmed{future, due}
		}
	}()
	for message := range pending {
		select {
		case <-message.future.Ok():
			confirmed.add(message.due)
		case err := <-message.future.Err():
			check("wait for a confirm", err)
		}
		<-slots
	}
}

// sleepUntil avoids time.Sleep, which rounds up to a millisecond. That would count as the server's latency.
func sleepUntil(due time.Duration) {
	for rest := due - time.Since(started); rest > 0; rest = due - time.Since(started) {
		pause := syscall.NsecToTimespec(int64(rest))
		// After an interruption, the loop sleeps again.
		_ = syscall.Nanosleep(&pause, nil)
	}
}

// waitForDeliveries fails if deliveries stop before all messages have arrived.
func waitForDeliveries(delivered *tally, expected uint64) {
	seen, progress := delivered.total.Load(), time.Now()
	for seen < expected {
		time.Sleep(10 * time.Millisecond)
		if total := delivered.total.Load(); total > seen {
			seen, progress = total, time.Now()
		} else if time.Since(progress) > timeout {
			log.Fatalf("the consumer received %d of %d messages", seen, expected)
		}
	}
}

func main() {
	log.SetFlags(0)
	flag.Parse()
	// Other goroutines must be able to run while the publisher sleeps in a system call, even on one CPU.
	runtime.GOMAXPROCS(runtime.NumCPU() + 1)
	leader := createStream(connect(*address))
	var confirmed, delivered tally
	consumer := consume(connect(leader), &delivered)
	client := connect(leader)
	begun.Store(int64(time.Since(started)))
	var publisher sync.WaitGroup
	publisher.Go(func() { publish(client, &confirmed) })

	time.Sleep(*warmUp)
	since, before := time.Now(), confirmed.total.Load()
	time.Sleep(*duration)
	// The server's consumer falls behind a publisher at the maximum rate. Confirms are the better number for NATS.
	confirmRate := float64(confirmed.total.Load()-before) / time.Since(since).Seconds()

	publisher.Wait()
	waitForDeliveries(&delivered, confirmed.total.Load())
	consumer.Stop()
	check("print the outcome", json.NewEncoder(os.Stdout).Encode(map[string]any{
		"rate":     confirmRate,
		"confirm":  confirmed.quantiles(),
		"delivery": delivered.quantiles(),
	}))
}
