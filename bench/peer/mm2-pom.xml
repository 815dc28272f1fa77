<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- The jars of MirrorMaker 2, a peer of the bench. -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>lockstep.bench</groupId>
  <artifactId>mm2-jars</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <properties>
    <kv>4.3.1</kv>
  </properties>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>${kv}</version></dependency>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>connect-mirror</artifactId><version>${kv}</version></dependency>
    <!-- Without a binding it says nothing. -->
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
