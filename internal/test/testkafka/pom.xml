<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- The jars of a Kafka broker and its tools for tests. The harness runs:
       mvn -q -B -f pom.xml dependency:copy-dependencies -Dkv=VERSION -DoutputDirectory=DIR -DincludeScope=runtime -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>lockstep.testkafka</groupId>
  <artifactId>kafka-jars</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <properties>
    <kv>4.3.1</kv>
  </properties>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>${kv}</version></dependency>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-tools</artifactId><version>${kv}</version></dependency>
    <!-- Kafka's jars come without an slf4j binding: without this one a broker logs nothing. -->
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
