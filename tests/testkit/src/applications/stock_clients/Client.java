// The program of `clients.rs` with RabbitMQ's client for Java.

import com.rabbitmq.client.Channel;
import com.rabbitmq.client.Connection;
import com.rabbitmq.client.ConnectionFactory;
import com.rabbitmq.client.MessageProperties;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;

public class Client {
  public static void main(String[] queues) throws Exception {
    ConnectionFactory factory = new ConnectionFactory();
    factory.setAutomaticRecoveryEnabled(false);
    Connection connection = factory.newConnection();
    Channel publisher = connection.createChannel();
    publisher.confirmSelect();
    Channel consumer = connection.createChannel();
    consumer.basicQos(100);

    Set<String> received = ConcurrentHashMap.newKeySet();
    AtomicInteger redelivered = new AtomicInteger();
    AtomicInteger unmarked = new AtomicInteger();
    consumer.basicConsume(queues[0], false, (tag, message) -> {
      boolean isNew = received.add(new String(message.getBody()));
      if (message.getEnvelope().isRedeliver()) redelivered.incrementAndGet();
      else if (!isNew) unmarked.incrementAndGet();
      consumer.basicAck(message.getEnvelope().getDeliveryTag(), false);
    }, tag -> {});

    int published = 0;
    while (!received.contains("stop")) {
      for (int i = 0; i < 10; i++) {
        byte[] body = String.valueOf(++published).getBytes();
        for (String queue : queues) {
          publisher.basicPublish("", queue, MessageProperties.PERSISTENT_BASIC, body);
        }
      }
      publisher.waitForConfirmsOrDie();
      if (published == 10) System.out.println("running");
    }
    while (received.size() <= published) {
      if (!connection.isOpen()) throw connection.getCloseReason();
      Thread.sleep(10);
    }
    connection.close();
    System.out.println(published + " " + redelivered + " " + unmarked);
  }
}
