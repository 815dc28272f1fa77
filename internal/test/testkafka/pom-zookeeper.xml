<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- The jars of a Kafka that runs with ZooKeeper, for tests with old sources. The harness sets kv (Kafka), sv (its
       Scala) and zv (ZooKeeper: one whose client can connect on Java 14 and later). -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>lockstep.testkafka</groupId>
  <artifactId>kafka-zookeeper-jars</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_${sv}</artifactId><version>${kv}</version></dependency>
    <dependency>
      <groupId>org.apache.zookeeper</groupId><artifactId>zookeeper</artifactId><version>${zv}</version>
      <exclusions>
        <exclusion><groupId>org.slf4j</groupId><artifactId>*</artifactId></exclusion>
        <exclusion><groupId>log4j</groupId><artifactId>*</artifactId></exclusion>
      </exclusions>
    </dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>1.7.36</version></dependency>
  </dependencies>
  <build>
    <plugins>
      <plugin>
        <groupId>org.apache.maven.plugins</groupId>
        <artifactId>maven-dependency-plugin</artifactId>
        <version>3.11.0</version>
      </plugin>
    </plugins>
  </build>
</project>
