<?xml version="1.0" encoding="UTF-8"?>
<!-- The jars of an Apache Kafka broker, which compare.py fetches. Nothing is compiled here. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>local.baseline</groupId>
  <artifactId>kafka-baseline</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka_2.13</artifactId>
      <version>4.4.0</version>
    </dependency>
    <dependency>
      <groupId>org.apache.logging.log4j</groupId>
      <artifactId>log4j-slf4j-impl</artifactId>
      <version>2.26.1</version>
    </dependency>
    <dependency>
      <groupId>org.apache.logging.log4j</groupId>
      <artifactId>log4j-core</artifactId>
      <version>2.26.1</version>
    </dependency>
  </dependencies>
</project>
