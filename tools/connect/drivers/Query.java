// Prints the result of a query with pgjdbc: java Query.java QUERY URL
class Query {
  public static void main(String[] args) throws Exception {
    try (var connection = java.sql.DriverManager.getConnection(args[1])) {
      var rows = connection.createStatement().executeQuery(args[0]);
      rows.next();
      System.out.println(rows.getString(1));
    }
  }
}
