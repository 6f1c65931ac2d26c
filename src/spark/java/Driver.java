// The Spark application. It decides nothing: it runs the stages that driver.ts asks for, and reports their tasks.
//
// Invariants:
// 1. Standard input is a socket, which carries both directions, because Spark and its scripts write to standard output.
// 2. When that socket ends, however the command has ended, the application stops and its temporary output is removed.
package quorate;

import java.io.File;
import java.io.FileDescriptor;
import java.io.FileOutputStream;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.spark.HashPartitioner;
import org.apache.spark.SparkConf;
import org.apache.spark.api.java.JavaPairRDD;
import org.apache.spark.api.java.JavaRDD;
import org.apache.spark.api.java.JavaSparkContext;
import org.apache.spark.scheduler.SparkListener;
import org.apache.spark.scheduler.SparkListenerJobStart;
import org.apache.spark.scheduler.SparkListenerTaskEnd;
import org.apache.spark.scheduler.TaskInfo;
import org.apache.spark.util.SerializableConfiguration;

public class Driver {
  private final Channel channel = new Channel(System.in, new FileOutputStream(FileDescriptor.in));
  private final File jar;
  private JavaSparkContext spark;
  private HadoopFiles files;
  private String bundle;
  private String node;
  private JavaRDD shuffled;

  private Driver(File jar) {
    this.jar = jar;
  }

  public static void serve(File jar) throws Exception {
    Driver driver = new Driver(jar);
    BlockingQueue requests = new LinkedBlockingQueue(1024);
    Thread reader = new Thread(new Reader(driver.channel, requests), "quorate requests");
    reader.setDaemon(true);
    reader.start();
    while (true) {
      List request = (List) requests.take();
      try {
        driver.channel.write("ok", driver.answer(Channel.text(request, 0), request));
      } catch (Throwable error) {
        driver.channel.writeError(error);
      }
    }
  }

  private List answer(String operation, List request) throws Exception {
    if (operation.equals("start")) return start(request);
    if (operation.equals("parallelism")) return Channel.listOf(spark.defaultParallelism());
    if (!operation.equals("stage")) return files.answer(operation, request);
    String phase = Channel.text(request, 1);
    SerializableConfiguration configuration = new SerializableConfiguration(spark.hadoopConfiguration());
    NodeTask task = new NodeTask(bundle, node, (byte[]) request.get(2), configuration);
    int reducers = Channel.integer(request, 3);
    spark.setJobDescription(phase);
    if (phase.equals("reduce")) return collect(shuffled.mapPartitionsToPair(task).values(), 0, reducers);
    List inputs = new ArrayList(request.subList(4, request.size()));
    JavaPairRDD output = spark.parallelize(inputs, Math.max(1, inputs.size())).mapPartitionsToPair(task);
    if (!phase.equals("map")) return output.values().collect();
    // The reports of the maps are one more partition. So each counts once, however often its task runs.
    shuffled = output.partitionBy(new HashPartitioner(reducers + 1)).values();
    return collect(shuffled, reducers, 1);
  }

  private List start(List request) {
    File file = new File(Channel.text(request, 1));
    bundle = file.getName();
    node = Channel.text(request, 2);
    // By default, each of a task's open shuffle files keeps its last hundred objects in memory, and these are large.
    spark = new JavaSparkContext(new SparkConf().setIfMissing("spark.serializer.objectStreamReset", "2"));
    spark.sc().addSparkListener(new Reporter(channel));
    spark.addJar(jar.toURI().toString());
    spark.addFile(file.toURI().toString());
    files = new HadoopFiles(spark.hadoopConfiguration());
    return Channel.listOf();
  }

  private static List collect(JavaRDD records, int first, int count) {
    int[] partitions = new int[count];
    for (int at = 0; at < count; at++) partitions[at] = first + at;
    List all = new ArrayList();
    for (List partition : records.collectPartitions(partitions)) all.addAll(partition);
    return all;
  }

  /** Reads on its own thread, so that it notices the end of the socket while a stage runs. */
  static class Reader implements Runnable {
    private final Channel channel;
    private final BlockingQueue requests;

    Reader(Channel channel, BlockingQueue requests) {
      this.channel = channel;
      this.requests = requests;
    }

    public void run() {
      try {
        while (true) requests.put(channel.read());
      } catch (Exception end) {
        // The shutdown hooks of Spark and Hadoop stop the executors, and then remove the temporary output.
        System.exit(0);
      }
    }
  }

  static class Reporter extends SparkListener {
    private final Channel channel;
    private String phase = "";

    Reporter(Channel channel) {
      this.channel = channel;
    }

    public void onJobStart(SparkListenerJobStart event) {
      phase = event.properties().getProperty("spark.job.description");
    }

    public void onTaskEnd(SparkListenerTaskEnd event) {
      boolean isMap = event.taskType().equals("ShuffleMapTask");
      // The other task of the map phase only collects the reports.
      if (phase.equals("map") && !isMap) return;
      TaskInfo task = event.taskInfo();
      try {
        channel.write("task", Channel.listOf(isMap ? "map" : phase, task.partitionId(), task.successful()));
      } catch (IOException error) {
        // The command has ended, so the application is stopping.
      }
    }
  }
}
