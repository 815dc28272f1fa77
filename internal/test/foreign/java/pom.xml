<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- The jars of Kafka's Java client and Kafka Streams in a version. package foreign runs:
       mvn -q -B -f pom.xml dependency:copy-dependencies -Dkv=VERSION -DoutputDirectory=DIR -DincludeScope=runtime -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>lockstep.foreign</groupId>
  <artifactId>java-clients</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <properties>
    <kv>4.3.1</kv>
  </properties>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-clients</artifactId><version>${kv}</version></dependency>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-streams</artifactId><version>${kv}</version></dependency>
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
