// The program of `programs.rs` with RabbitMQ's client for Go.
package main

import (
	"fmt"
	"os"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

var next = 0

func publish(channel *amqp.Channel, queue string) {
	if channel.Confirm(false) != nil {
		return
	}
	for {
		number := strconv.Itoa(next)
		next++
		message := amqp.Publishing{DeliveryMode: amqp.Persistent, Body: []byte(number)}
		confirm, err := channel.PublishWithDeferredConfirm("", queue, false, false, message)
		if err != nil || !confirm.Wait() {
			return
		}
		fmt.Println(number)
		time.Sleep(10 * time.Millisecond)
	}
}

func consume(channel *amqp.Channel, queue string) {
	if channel.Qos(10, 0, false) != nil {
		return
	}
	deliveries, err := channel.Consume(queue, "", false, false, false, false, nil)
	if err != nil {
		return
	}
	for message := range deliveries {
		flag := ""
		if message.Redelivered || message.Headers["x-redelivered"] != nil {
			flag = " flagged"
		}
		fmt.Println(string(message.Body) + flag)
		message.Ack(false)
	}
}

func main() {
	role := map[string]func(*amqp.Channel, string){"publish": publish, "consume": consume}[os.Args[1]]
	for ; ; time.Sleep(100 * time.Millisecond) {
		if connection, err := amqp.Dial(os.Args[2]); err == nil {
			if channel, err := connection.Channel(); err == nil {
				role(channel, os.Args[3])
			}
			connection.Close()
		}
	}
}
