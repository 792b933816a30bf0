<?xml version="1.0" encoding="UTF-8"?>
<!-- What the program needs, for Maven to resolve. The version is the suite's. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>dev.warrenmq</groupId>
  <artifactId>conformance</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>com.rabbitmq</groupId>
      <artifactId>amqp-client</artifactId>
      <version>5.32.0</version>
    </dependency>
  </dependencies>
</project>
