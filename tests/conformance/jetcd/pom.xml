<?xml version="1.0" encoding="UTF-8"?>
<!-- Only resolves the class path of Scenarios.java. See run.sh. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>conuredb</groupId>
  <artifactId>jetcd-scenarios</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>io.etcd</groupId>
      <artifactId>jetcd-core</artifactId>
      <version>0.8.7</version>
    </dependency>
  </dependencies>
</project>
