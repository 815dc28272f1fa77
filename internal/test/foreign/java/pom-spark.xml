<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- The jars of Spark with its source for Kafka, which brings its own version of Kafka's client. package foreign runs:
       mvn -q -B -f pom-spark.xml dependency:copy-dependencies -DoutputDirectory=DIR -DincludeScope=runtime -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>lockstep.foreign</groupId>
  <artifactId>spark</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency><groupId>org.apache.spark</groupId><artifactId>spark-sql_2.13</artifactId><version>4.3.0</version></dependency>
    <dependency><groupId>org.apache.spark</groupId><artifactId>spark-sql-kafka-0-10_2.13</artifactId><version>4.3.0</version></dependency>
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
