// The program of `clients.rs` with RabbitMQ's client for Go.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"

	amqp "github.com/rabbitmq/amqp091-go"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func channel(connection *amqp.Connection) *amqp.Channel {
	channel, err := connection.Channel()
	check(err)
	return channel
}

// publish publishes ten numbers to each queue and waits for their confirms.
func publish(channel *amqp.Channel, queues []string, published int) {
	var confirms []*amqp.DeferredConfirmation
	for number := published + 1; number <= published+10; number++ {
		message := amqp.Publishing{DeliveryMode: amqp.Persistent, Body: []byte(strconv.Itoa(number))}
		for _, queue := range queues {
			confirm, err := channel.PublishWithDeferredConfirm("", queue, false, false, message)
			check(err)
			confirms = append(confirms, confirm)
		}
	}
	for _, confirm := range confirms {
		if isConfirmed, err := confirm.WaitContext(context.Background()); err != nil || !isConfirmed {
			log.Fatal("a publish has no confirm: ", err)
		}
	}
}

func main() {
	queues := os.Args[1:]
	connection, err := amqp.Dial("amqp://localhost")
	check(err)
	publisher, consumer := channel(connection), channel(connection)
	check(publisher.Confirm(false))
	check(consumer.Qos(100, 0, false))
	deliveries, err := consumer.Consume(queues[0], "", false, false, false, false, nil)
	check(err)

	received := map[string]bool{}
	published, redelivered, unmarked := 0, 0, 0
	for len(received) <= published {
		// Keeps up to 100 messages in the queue.
		if !received["stop"] && published < len(received)+100 {
			publish(publisher, queues, published)
			published += 10
			if published == 10 {
				fmt.Println("running")
			}
		}
		message, isOpen := <-deliveries
		if !isOpen {
			log.Fatal("the connection was closed")
		}
		body := string(message.Body)
		if message.Redelivered {
			redelivered++
		} else if received[body] {
			unmarked++
		}
		received[body] = true
		check(message.Ack(false))
	}
	check(connection.Close())
	fmt.Println(published, redelivered, unmarked)
}
